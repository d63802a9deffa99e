"""The package that installed Windows services name: they run ``python -m swarm.process.logon``."""

import os

__path__ = [os.path.join(os.path.dirname(__file__), "system", "process")]
