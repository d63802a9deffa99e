"""The threads and processes that outlive their call. A standard pool would wait for them, and get their files."""

from __future__ import annotations

import multiprocessing
import sys
import threading
import time
from concurrent.futures import thread as thread_pools
from typing import Final

#: They may be waiting for a later call, so a call cannot wait until they end.
_GRACE_S: Final = 1.0
_INTERVAL_S: Final = 0.005


def list_unjoined() -> set[object]:
    """Return the non-daemon threads and processes, apart from those of nested pools that wait for work."""
    threads = {one for one in threading.enumerate() if not (one.daemon or _is_idle(one))}
    processes = (one for one in multiprocessing.active_children() if type(one) is multiprocessing.Process)
    return threads | {one for one in processes if not one.daemon}


def wait_for_unjoined(earlier: set[object]) -> bool:
    """Wait briefly for all but some earlier ones, and return whether they have ended."""
    deadline = time.monotonic() + _GRACE_S
    while list_unjoined() - earlier:
        if time.monotonic() > deadline:
            return False
        time.sleep(_INTERVAL_S)
    return True


def _is_idle(thread: threading.Thread) -> bool:
    if (queue := thread_pools._threads_queues.get(thread)) is None:
        return type(thread).__name__.endswith("ExecutorManagerThread")
    frame = sys._current_frames().get(thread.ident or 0)
    return queue.empty() and frame is not None and frame.f_code is thread_pools._worker.__code__
