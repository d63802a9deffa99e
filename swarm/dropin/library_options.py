"""The name that stored tasks have for ``swarm.dropin.encoding.library_options``."""

import sys

from swarm.dropin.encoding import library_options

sys.modules[__name__] = library_options
