"""The limits on how long a pool's methods may block the thread that calls them."""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final, TypeVar

T = TypeVar("T")

#: A wait of 0 seconds means that the thread must not block, so one whose deadline has passed gets this.
_SHORTEST_WAIT_S: Final = 1e-6

#: For this long, a method waits for its first response from a permanent swarm, so that it raises an error itself.
FIRST_RESPONSE_S: Final = 2.0
_deadline: Final[ContextVar[float | None]] = ContextVar("deadline", default=None)


def run_before(deadline: float | None, function: Callable[..., T], /, *args: Any) -> T:
    """Call a function whose waits end at a ``time.monotonic`` deadline."""
    token = _deadline.set(deadline)
    try:
        return function(*args)
    finally:
        _deadline.reset(token)


def limit_wait(wait_s: float | None) -> float | None:
    """Shorten a wait to the deadline, or to 0 if this thread runs an event loop. None means that it has no end."""
    if _is_in_event_loop():
        return 0
    if (deadline := _deadline.get()) is None:
        return wait_s
    return min(math.inf if wait_s is None else wait_s, max(_SHORTEST_WAIT_S, deadline - time.monotonic()))


def _is_in_event_loop() -> bool:
    asyncio, trio = sys.modules.get("asyncio.events"), sys.modules.get("trio.lowlevel")
    in_asyncio = getattr(asyncio, "_get_running_loop", None)  # another thread may still be importing the module
    in_trio = getattr(trio, "in_trio_run", None)
    return bool(in_asyncio and in_asyncio()) or bool(in_trio and in_trio())
