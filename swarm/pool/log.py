"""The pools' logger. ``swarm python`` hides it from the program, so a module that loads later could not look it up."""

import logging
from typing import Final

__all__: list[str] = []

POOL_LOG: Final = logging.getLogger("swarm.pool")
