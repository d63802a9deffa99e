"""``swarm.Pool``, the requester's side of calls to local, installed and sent functions.

The worker's side is ``swarm.apps.functions``. The drop-ins of ``swarm.apps.programs`` are built on this package.
"""
