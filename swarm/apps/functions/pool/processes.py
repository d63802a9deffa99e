"""What all pools know about their processes. ``swarm python`` loads this at every start, so keep its imports fast."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from multiprocessing.context import BaseContext
from typing import Any, Final

import attrs

PROCESSES_VARIABLE: Final = "SWARM_PROCESSES"
#: Under ``swarm python``, this has the function that returns the proxy for its broker.
BROKER: Final[list[Callable[[], Any]]] = []


@attrs.frozen(kw_only=True)
class Processes:
    """The arguments that a pool shares with ``ProcessPoolExecutor``.

    Attributes:
        dill_pickler: The pickler of ``multiprocess``, if the pool is that library's. It copies the main module's
            functions and classes, where the standard one names them.
    """

    max_workers: int | None
    context: BaseContext | None
    initializer: Callable[..., object] | None
    initargs: Sequence[Any]
    max_calls_per_child: int | None = None
    dill_pickler: Any = None

    @property
    def start_method(self) -> str:
        """The start method of a drop-in's pool. Only loky's pools have no context."""
        return "loky" if self.context is None else self.context.get_start_method()

    @property
    def is_fork(self) -> bool:
        return self.start_method == "fork"

    @property
    def is_loky(self) -> bool:
        return self.context is None

    @property
    def is_dill(self) -> bool:
        return self.dill_pickler is not None


def close_in_process(pid: int, close: Callable[[], None]) -> None:
    if pid == os.getpid():
        close()
