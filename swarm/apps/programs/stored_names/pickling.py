"""The name that stored tasks have for ``swarm.apps.programs.encoding.pickling``."""

import sys

from swarm.apps.programs.encoding import pickling

sys.modules[__name__] = pickling
