"""The name that stored tasks have for ``swarm.apps.functions.library_options``."""

import sys

from swarm.apps.functions import library_options

sys.modules[__name__] = library_options
