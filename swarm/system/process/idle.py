"""The local worker that a program keeps for a short time after a pool has closed, so that its next pool starts fast."""

from __future__ import annotations

import os
import threading
from typing import Any, Final, NamedTuple

IDLE_TIMEOUT_S: Final = 10.0


class Idle(NamedTuple):
    """An open ``LocalClient``, and the settings and environment with which it was opened."""

    client: Any
    settings: object
    environment: dict[str, str]


class _Keeper:
    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.idle: Idle | None = None
        self.timer: threading.Timer | None = None


_keeper = _Keeper()


def keep_idle(idle: Idle) -> None:
    """Keep a client instead of any earlier one, and close it unless it is taken in time."""
    with _keeper.lock:
        close_idle()
        _keeper.idle = idle
        _keeper.timer = threading.Timer(IDLE_TIMEOUT_S, close_idle)
        _keeper.timer.daemon = True
        try:
            _keeper.timer.start()
        except RuntimeError:  # the interpreter is exiting
            close_idle()


def take_idle() -> Idle | None:
    """Return the client that is being kept, if any. The caller must close it."""
    with _keeper.lock:
        idle, _keeper.idle = _keeper.idle, None
        if _keeper.timer is not None:
            _keeper.timer.cancel()
        return idle


def close_idle() -> None:
    """Close the client that is being kept, if any."""
    with _keeper.lock:
        if (idle := take_idle()) is not None:
            idle.client.close()


os.register_at_fork(after_in_child=_keeper.__init__)  # type: ignore[misc]  # the client belongs to the parent
