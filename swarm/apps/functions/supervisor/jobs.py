"""The search for the background jobs of a call. Their later outputs would be lost, or count as another call's.

A server that waits for the next call's request, on a pipe or a socket, is not a job. A client of another server is.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Set
from pathlib import Path
from typing import Final

from swarm.apps.functions.supervisor.record import list_handles


class Jobs:
    """The descendants of a process.

    Args:
        pid: The process.
        bound: The sockets to which it or they have given an address.

    Attributes:
        started: The threads and processes that the running call has started.
    """

    def __init__(self, pid: int, bound: Set[str]) -> None:
        self._bound: Final = bound
        self.started: Final[set[int]] = set()
        self._pid: Final = pid
        self._inherited: Final = set(list_handles(pid, with_read_only=True))
        #: The sockets that the process had at those starts. If only a child still has one, that is its end of a pair.
        self._passed: Final[set[str]] = set()

    def note_start(self, child: int) -> None:
        self.started.add(child)
        self._passed.update(_iter_sockets(self._pid))

    def end_call(self) -> None:
        self.started.clear()
        self._passed.clear()

    def find(self) -> dict[int, str]:
        """Return the name of each job, by its process ID."""
        jobs = {}
        for pid, name in self._iter_running():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has just ended
                if not self._is_server(pid):
                    jobs[pid] = name
        return jobs

    def iter_written(self) -> Iterator[str]:
        """Yield what the remaining processes have open for writing, even if they are servers."""
        for pid, _ in self._iter_running():
            with contextlib.suppress(PermissionError):
                yield from set(list_handles(pid)).difference(list_handles(self._pid))

    def iter_unfinished(self) -> Iterator[str]:
        """Yield the outputs that the remaining processes are still writing."""
        for pid, _ in self._iter_running():
            yield from _list_unfinished(pid) - _list_unfinished(self._pid)

    def _iter_running(self) -> Iterator[tuple[int, str]]:
        for pid in self.started:
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                status = _read_status(pid)
                is_process = int(status["Tgid"]) == pid and int(status["TracerPid"]) == os.getpid()
                if is_process and not status["State"].startswith(("X", "Z")):
                    yield pid, status["Name"]

    def _is_server(self, pid: int) -> bool:
        """Return whether a process, or one of the call's that has started it, can get requests."""
        own = set(list_handles(self._pid))
        inlets = {handle for handle in own if handle.startswith("pipe:")} | (self._passed - own) | self._bound
        is_listening = not own.isdisjoint(self._bound)
        while pid in self.started:
            with contextlib.suppress(PermissionError):  # it has made itself unreadable
                handles = set(list_handles(pid, with_read_only=True)) - self._inherited
                if handles & inlets or (is_listening and any(_iter_sockets(pid))):
                    return True
            pid = int(_read_status(pid)["PPid"])
        return False


def _iter_sockets(pid: int) -> Iterator[str]:
    with contextlib.suppress(OSError):  # it has ended, or has made itself unreadable
        for descriptor in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(FileNotFoundError):
                if (handle := os.readlink(f"/proc/{pid}/fd/{descriptor}")).startswith("socket:"):
                    yield handle


def _list_unfinished(pid: int) -> set[str]:
    """Return the files that a process has open for writing, apart from logs, which are valid at any length."""
    paths = {}
    with contextlib.suppress(OSError):  # it has ended, or has made itself unreadable
        for descriptor in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(FileNotFoundError):
                flags = int(_read_status(pid, f"fdinfo/{descriptor}")["flags"], 8)
                link = Path(f"/proc/{pid}/fd/{descriptor}")
                if flags & os.O_ACCMODE and not flags & os.O_APPEND and link.is_file() and link.stat().st_nlink:
                    paths[descriptor] = os.readlink(link)
    return {path for path in paths.values() if path != paths.get("2")}


def _read_status(pid: int, file: str = "status") -> dict[str, str]:
    lines = Path(f"/proc/{pid}/{file}").read_text(errors="replace").splitlines()
    return {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}
