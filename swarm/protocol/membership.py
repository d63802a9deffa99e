"""The connection by which a program keeps the local swarm's root running.

A program connects to a Unix socket and sends one JSON line that describes it, then a ``JobRequest`` per line. The
root answers each line. The kernel closes the connection however the program ends, so nothing has to be cleaned up.
"""

from __future__ import annotations

import contextlib
import os
import select
import socket
import tempfile
import threading
import weakref
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

from swarm.errors import SwarmError
from swarm.model import Address

#: The longest socket path on macOS, which has the lowest limit.
_MAX_PATH_BYTES: Final = 103


class Program(msgspec.Struct, frozen=True, kw_only=True):
    """A program's workers, and the settings that the root applies to its jobs."""

    #: The addresses of its workers.
    workers: tuple[Address, ...]
    rate_per_s: float
    allow_private: bool
    allow_unresolved: bool
    contact: str | None
    site_ca_file: str | None
    share: bool
    #: The proxy variables of its environment.
    proxies: dict[str, str]


class JoinResponse(msgspec.Struct, frozen=True):
    """The root's answer to a ``Program``."""

    #: The reason why the program cannot run jobs now.
    conflict: str | None = None


class JobRequest(msgspec.Struct, frozen=True):
    """A claim on a job, or else the question whether any program runs it. The root answers with a boolean."""

    job: str
    is_claim: bool
    #: Only this program's processes can run the job's tasks, so its inputs need not outlast the program.
    ends_with_program: bool = False


class Membership:
    """A program's end of the connection.

    Raises:
        OSError: No root listens at the path.
    """

    def __init__(self, path: Path, *, timeout_s: float) -> None:
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.settimeout(timeout_s)
        self._lock = threading.Lock()
        #: True until the last message's answer arrives. It is set first, because ``sendall`` handles signals after it
        #: has sent a short message.
        self._is_answer_due = False
        _sockets.add(self._socket)
        try:
            with _shorten(path) as address:
                self._socket.connect(address)
        except OSError:
            self._socket.close()
            raise

    @property
    def is_lost(self) -> bool:
        """True if the root has exited."""
        with self._lock:
            return bool(self._poll() & select.POLLHUP)

    def introduce(self, program: Program) -> JoinResponse | None:
        """Wait until the root is ready, and return its answer, or None if it has exited."""
        answer = self._exchange(program)
        return msgspec.json.decode(answer, type=JoinResponse) if answer else None

    def claim(self, job: str, *, ends_with_program: bool = False) -> bool:
        """Have a job run by this program's workers. Return False if it belongs to another program."""
        return self._exchange(JobRequest(job, is_claim=True, ends_with_program=ends_with_program)) == b"true\n"

    def is_running(self, job: str) -> bool:
        """Return whether any program runs a job."""
        return self._exchange(JobRequest(job, is_claim=False)) == b"true\n"

    def close(self) -> bool:
        """Leave the swarm, which pauses this program's jobs. If it was the last one, wait and return True."""
        received = b""
        with self._lock, self._socket, contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_WR)
            while data := self._socket.recv(1024):
                received += data
        return b"" in received.splitlines()  # a root that is stopping sends an empty line, and closes when it exits

    def _exchange(self, message: Program | JobRequest) -> bytes:
        """Send a message, and return its answer, which is empty if the root has exited."""
        line = msgspec.json.encode(message) + b"\n"
        with self._lock:
            try:
                if self._is_answer_due or self._poll():
                    self._read_answer()  # Ctrl-C interrupted the previous exchange, so its answer is discarded
                self._is_answer_due = True
                self._socket.sendall(line)
                return self._read_answer()
            except TimeoutError as exc:
                raise SwarmError("the local swarm does not respond", hint="see its log, root.log") from exc
            except OSError:
                return b""

    def _read_answer(self) -> bytes:
        # The answer stays in the socket until it is no longer due. Otherwise, Ctrl-C between the two steps would make
        # the next exchange wait for an answer that has already been read.
        self._socket.recv(1, socket.MSG_PEEK)
        self._is_answer_due = False
        answer = b""
        while not answer.endswith(b"\n") and (data := self._socket.recv(1024)):
            answer += data
        return answer

    def _poll(self) -> int:
        """Return the socket's pending events, such as ``POLLIN`` and ``POLLHUP``."""
        poller = select.poll()
        poller.register(self._socket, select.POLLIN)
        return sum(events for _, events in poller.poll(0))


def listen(path: Path) -> socket.socket:
    """Create the socket of a new root, replacing that of an earlier one."""
    path.unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX)
    with _shorten(path) as address:
        listener.bind(address)
    listener.listen()
    return listener


@contextlib.contextmanager
def _shorten(path: Path) -> Iterator[str]:
    """Yield a name for a path that fits in a socket address."""
    if len(os.fsencode(path)) <= _MAX_PATH_BYTES:
        yield str(path)
        return
    with tempfile.TemporaryDirectory(dir="/tmp") as temporary:  # TMPDIR may be too long as well
        link = Path(temporary, "link")
        link.symlink_to(path.parent.resolve())
        yield str(link / path.name)


def _close_inherited_sockets() -> None:
    """Keep a forked process from extending its parent's membership."""
    for inherited in _sockets:
        inherited.close()


_sockets: Final[weakref.WeakSet[socket.socket]] = weakref.WeakSet()
os.register_at_fork(after_in_child=_close_inherited_sockets)
