"""Importing this module registers the joblib backend ``swarm``.

Example:
    ::

        import swarm.joblib

        with joblib.parallel_config("swarm"):
            search.fit(X, y)
"""

from joblib import register_parallel_backend

from swarm.apps.programs.joblib_backend import SwarmBackend

register_parallel_backend("swarm", SwarmBackend)
