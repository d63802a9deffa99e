"""The package that stored pickles of ``@swarm.task`` functions name."""

import sys

from swarm.apps.functions import definitions

sys.modules[definitions.Definition.__module__] = definitions
