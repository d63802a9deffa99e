"""The search for files that compiled code, a thread or a command has written without naming them.

The kernel only tells how much a process has written. If the records do not explain that amount, every nearby file that
has changed during the task counts as its output.
"""

from __future__ import annotations

import contextlib
import functools
import math
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable
from typing import Any, Final

from swarm.content.file_archive import digest_tail
from swarm.dropin.resuming.contents import MAX_TIME_SHARE
from swarm.dropin.resuming.records import Found, identify
from swarm.dropin.resuming.unseen import iter_changed
from swarm.functions.wrappers import watch_method
from swarm.process.open_files import list_writable_files
from swarm.process.platform import count_written_bytes

__all__: list[str] = []

#: The clock for files lags behind the precise one.
_FILE_CLOCK_NS: Final = 10_000_000


class OutputSearch:
    """The searches of this process. They take ``free_s``, and a share of its lifetime."""

    def __init__(self, free_s: float) -> None:
        self._created_at: Final = time.monotonic()
        self._left_s = free_s
        self._needed_s = 0.0
        #: The start of the first task that no complete search has followed, and the directories of all such tasks.
        self._since_ns = sys.maxsize
        self._directories: Final[set[str]] = set()

    def search(self, directories: Iterable[str], started_ns: int) -> tuple[Found, bool]:
        """Return the files that have changed since a task began, and whether there was time to find them all."""
        self._since_ns = min(self._since_ns, started_ns - _FILE_CLOCK_NS)
        self._directories.update(directories)
        started_at = time.monotonic()
        deadline = started_at + self._left_s + (started_at - self._created_at) * MAX_TIME_SHARE
        found: Found = {}
        if deadline < started_at + self._needed_s:
            return found, False
        # These are outputs anyway, and reading one would release this process's locks on it.
        held = {os.fsencode(file.path) for file in list_writable_files()}
        for path in iter_changed(self._directories, [(self._since_ns, sys.maxsize)], deadline):
            if path in held:
                continue
            with contextlib.suppress(OSError):  # it was another task's temporary file
                identity = identify(path, math.inf)
                found[path] = identity, digest_tail(os.fsdecode(path), identity.size_bytes)
        ended_at = time.monotonic()
        self._left_s -= ended_at - started_at
        self._needed_s = 2 * (ended_at - started_at)
        if ended_at < deadline:
            self._since_ns = sys.maxsize
            self._directories.clear()
        return found, ended_at < deadline


class NonFileWrites:
    """The most common writes that reach no file. A search would mistake the program's own files for their outputs.

    Attributes:
        sent_bytes: What the main thread has written for TLS. Plain sockets are not in the kernel's count.
        captured_bytes: What commands have written to this process.
    """

    def __init__(self) -> None:
        self.sent_bytes = 0.0
        self.captured_bytes = 0
        self._has_tls = False

    def install(self) -> None:
        communicate = subprocess.Popen.communicate

        @functools.wraps(communicate)
        def count_output(*args: Any, **options: Any) -> Any:
            outputs = communicate(*args, **options)
            self.captured_bytes += sum(map(len, filter(None, outputs)))
            return outputs

        subprocess.Popen.communicate = count_output  # type: ignore[method-assign]
        watch_method(socket.socket, "__init__", self._watch_tls)  # importing ssl now would be slow

    def _watch_tls(self, *_args: object, **_options: object) -> None:
        kind = getattr(sys.modules.get("ssl"), "SSLSocket", None)
        if kind is not None and not self._has_tls:
            self._has_tls = True
            kind.do_handshake = self._count_sent(kind.do_handshake)
            kind.send = self._count_sent(kind.send)

    def _count_sent(self, method: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(method)
        def count(*args: Any, **options: Any) -> Any:
            before = count_written_bytes(only_main_thread=True)
            try:
                return method(*args, **options)
            finally:
                if threading.current_thread() is threading.main_thread():
                    self.sent_bytes += count_written_bytes(only_main_thread=True) - before

        return count
