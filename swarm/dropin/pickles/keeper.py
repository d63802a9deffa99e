"""A fork that runs no calls, and so keeps the globals as the own lane's processes have inherited them.

The program may change an object after its pool has been created. Its own copy then says nothing about what calls see.
"""

from __future__ import annotations

import contextlib
import multiprocessing.connection
import os
import signal
import threading
from collections.abc import Callable
from typing import Any, Final

__all__: list[str] = []

#: A fork may wait for ever for a lock that another thread held.
_TIMEOUT_S: Final = 30.0


class Keeper:
    """A fork that answers questions in order. ``answer`` gets each one there, and returns a digest or None."""

    def __init__(self, answer: Callable[[Any], bytes | None]) -> None:
        self._link, other_end = multiprocessing.connection.Pipe()
        self._pid = os.fork()
        if not self._pid:
            try:
                _serve(other_end, answer)
            finally:
                os._exit(0)
        other_end.close()

    def ask(self, question: object) -> None:
        with contextlib.suppress(OSError):
            self._link.send(question)

    def read_answer(self) -> bytes | None:
        """Return the next answer. It is random if the fork has failed, so that it equals no other."""
        with contextlib.suppress(EOFError, OSError):
            if self._link.poll(_TIMEOUT_S):
                return self._link.recv_bytes() or None
        self.close()
        return os.urandom(16)

    def close(self) -> None:
        self._link.close()
        pid, self._pid = self._pid, 0
        with contextlib.suppress(ChildProcessError, ProcessLookupError):  # the program may reap its children
            if pid and os.waitpid(pid, os.WNOHANG) == (0, 0):
                os.kill(pid, signal.SIGKILL)
                _reap_later(pid)


def _reap_later(pid: int) -> None:
    """Wait for a fork in a thread, because freeing its memory takes some milliseconds."""

    def reap() -> None:
        with contextlib.suppress(ChildProcessError):
            os.waitpid(pid, 0)

    with contextlib.suppress(RuntimeError):  # Python is exiting
        threading.Thread(target=reap, name="pool_keeper", daemon=True).start()


def _serve(link: multiprocessing.connection.Connection, answer: Callable[[Any], bytes | None]) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    # Other processes may be waiting for the end of the program's pipes.
    for descriptor in set(map(int, os.listdir("/dev/fd"))) - {link.fileno()}:
        with contextlib.suppress(OSError):  # it was that of the listing
            os.close(descriptor)
    while True:
        link.send_bytes(answer(link.recv()) or b"")
