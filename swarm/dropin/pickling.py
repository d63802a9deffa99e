"""The name that stored tasks have for ``swarm.dropin.encoding.pickling``."""

import sys

from swarm.dropin.encoding import pickling

sys.modules[__name__] = pickling
