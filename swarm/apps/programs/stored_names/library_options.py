"""The name that stored tasks have for ``swarm.apps.programs.encoding.library_options``."""

import sys

from swarm.apps.programs.encoding import library_options

sys.modules[__name__] = library_options
