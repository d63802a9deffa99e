"""Warnings for commands that follow a job: stalls in the swarm, and the loss of the root."""

from __future__ import annotations

import contextlib
import sys
import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final

from swarm.errors import ApiUnreachable, UnreachableError
from swarm.system.net.interruption import ThreadGroup

if TYPE_CHECKING:
    from swarm.wire import JobView

#: The status is updated every second, so a silence this long means that the client is waiting or retrying.
LOST_AFTER_S: Final = 6.0
CHECK_INTERVAL_S: Final = 1.0


def _print(line: str) -> None:
    print(line, file=sys.stderr, flush=True)  # a live progress bar replaces sys.stderr to stay below such lines


class Notices:
    """A printer of one line when a problem begins, and another when it ends."""

    def __init__(self, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._updated_at = clock()
        self._is_lost = self._is_done = False
        self._stalls: set[str] = set()

    def update(self, view: JobView) -> None:
        """Report the changes in a job's stalls."""
        self._updated_at, self._is_done = self._clock(), view.done
        if self._is_lost:
            self._is_lost = False
            _print("reconnected to the root")
        for stall in view.stalls:
            if stall.message not in self._stalls:
                _print(f"warning: {stall.message}; {stall.hint}")
        if self._stalls and not view.stalls and not view.done:
            _print("the stall has ended")
        self._stalls = {stall.message for stall in view.stalls}

    def check_silence(self) -> None:
        """Report that the root is lost if the last update is too old."""
        if not (self._is_lost or self._is_done) and self._clock() - self._updated_at > LOST_AFTER_S:
            self._is_lost = True
            _print("warning: lost the root, retrying; to find the cause, run swarm doctor on the root's machine")


@contextlib.contextmanager
def open_notices(job: str) -> Iterator[Notices]:
    """Check for silence in a thread, because the caller blocks while the root does not respond.

    Raises:
        UnreachableError: The root did not come back in time. The hint explains how to resume.
    """
    notices = Notices()
    threads = ThreadGroup()

    def check() -> None:
        while True:
            threads.stopped.sleep(CHECK_INTERVAL_S)
            notices.check_silence()

    threads.start(check, "notices")
    try:
        yield notices
    except ApiUnreachable as exc:
        hint = f"job {job} is saved; once the root is back, rerun this command to resume, or run: swarm watch {job}"
        raise UnreachableError(exc.address, f"lost the root: {exc.reason}", hint=hint) from exc
    finally:
        threads.stop()
