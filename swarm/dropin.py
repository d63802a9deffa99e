"""The package that the stored tasks of ``swarm python`` name. ``swarm.content.dropin_format`` lists its modules."""

import os

__path__ = [os.path.join(os.path.dirname(__file__), "apps", "programs", "stored_names")]
