"""The name that stored tasks have for ``swarm.dropin.guest.runner``."""

import sys

from swarm.dropin.guest import runner

sys.modules[__name__] = runner
