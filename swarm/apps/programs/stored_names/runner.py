"""The name that stored tasks have for ``swarm.apps.programs.guest.runner``."""

import sys

from swarm.apps.programs.guest import runner

sys.modules[__name__] = runner
