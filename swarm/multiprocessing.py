"""A ``multiprocessing`` whose ``Pool`` runs its calls on the swarm. Its other names are the standard ones."""

import multiprocessing
from typing import Any

from swarm.apps.programs.process_pool import Pool

__all__ = ["Pool"]


def __getattr__(name: str) -> Any:
    if name not in multiprocessing.__all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(multiprocessing, name)
