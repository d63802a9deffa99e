"""The worker's end of a child process."""

from __future__ import annotations

import contextlib
import math
import os
import shutil
import socket
import tempfile
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
import trio

from swarm.apps.functions.launchers import Launch
from swarm.apps.functions.messages import Request, Response, Setup
from swarm.apps.functions.output import MAX_KEPT_BYTES, PIPE_BYTES, Capture, Output, write_to_log
from swarm.content.environment import EnvironmentReport
from swarm.executors.base import TaskFailed, Tools
from swarm.model import Reason
from swarm.system.platform.files import is_empty_directory
from swarm.system.platform.processes import SIGNAL_BASE
from swarm.system.platform.resources import read_resident_bytes
from swarm.system.process.frames import LENGTHS, encode_frame
from swarm.system.process.portable import STOP_SIGNALS
from swarm.system.text.exits import describe_exit

RECEIVE_BYTES: Final = 1024 * 1024
_PEEK_BYTES: Final = 100_000
#: A larger frame is assembled in a thread.
MAX_INLINE_BYTES: Final = 1024 * 1024
#: After a stop signal has ended a process, the failure is held for this long, in case the worker gets the signal too.
STOP_WAIT_S: Final = 2.0


class ChildDied(Exception):
    """The process exited before it responded."""


class ChildProcess:
    """A process that runs ``swarm.apps.functions.child``.

    Args:
        launch: Starts the process.
        output: Reads what the process prints, if that is sent to callers.
        keeps_files: The temporary files of finished calls are never removed.

    Attributes:
        versions: The version of each function that it has imported.
        owner: The pool that has started or initialised it, if any. It runs no other pool's calls.
        calls_left: The number of calls after which it is replaced.
        pid: Its process ID as it sees that, once it has imported a function.
        launched_pid: The ID of the process that the launcher has started, which may be an ancestor of that one.
        kill_reason: The limit that it was killed for, if any.
        failure: The failure of its call, if it was killed for its files.
        stamps: The stamps that it has reported, and that have not been checked yet.
        environment: The report of its last failed import, if it runs sent code.
        held: Paths in the worker's cache that it needs between calls. Add each while its entry is open. The cache
            evicts such an entry last, only while the process is idle, and ends the process first.
    """

    max_frame_bytes: float = math.inf
    max_import_s: float = math.inf
    max_processes: float = math.inf

    def __init__(self, launch: Launch, *, output: Capture | None = None, keeps_files: bool = False) -> None:
        self.versions: dict[str, str | None] = {}
        self.owner: str | None = None
        #: It runs no other function, because it may have cached a default for something that it has looked for. If f()
        #: has read a variable, only a new process can show whether g() needs that too.
        self.is_dedicated = False
        self._needs_replacement = False
        self.calls_left = math.inf
        self.pid = 0
        self.stamps: dict[str, str] = {}
        self.environment: EnvironmentReport | None = None
        self.kill_reason: str | None = None
        self.failure: TaskFailed | None = None
        self.held: set[Path] = set()
        self._output = output
        self._keeps_files = keeps_files
        #: The temporary directory of the current or next call, and those in which first calls have left files.
        self._directory: Path | None = None
        self._used_directories: list[Path] = []
        self._functions: set[str] = set()
        self._exit_code: int | None = None
        with contextlib.ExitStack() as own_ends, contextlib.ExitStack() as child_ends:
            self._socket, connection = socket.socketpair()
            own_ends.enter_context(self._socket)
            child_ends.enter_context(connection)
            for end in (self._socket, connection):
                end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, RECEIVE_BYTES)
            lifeline, write_end = os.pipe()
            own_ends.callback(os.close, write_end)
            child_ends.callback(os.close, lifeline)
            printed = None if output is None else output.open(own_ends, child_ends)
            self._kill, self.launched_pid = launch(connection.fileno(), lifeline, printed)
            self._descriptors = own_ends.pop_all()
        self._socket.setblocking(False)

    def prepare_directory(self) -> Path | None:
        """Return an empty temporary directory for the next call."""
        if self._directory is None:
            self._directory = Path(tempfile.mkdtemp(prefix="swarm-call-"))
        return self._directory

    async def release_directory(self, function: str) -> bool:
        """Remove what a call has left, and return whether it loses any files.

        A function's first call may have cached its files, so those stay until the process ends.
        """
        is_first = function not in self._functions
        self._functions.add(function)
        if (directory := self._directory) is None or is_empty_directory(directory):
            return False
        self._directory = None
        if self._keeps_files:
            return False
        if is_first:
            self._used_directories.append(directory)
        else:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(partial(shutil.rmtree, directory, ignore_errors=True))
        return True

    async def share(self, request: Request) -> Request:
        """Make a call's inputs readable, and return the request with the paths at which the process finds them."""
        return request

    async def unshare(self, directory: Path) -> None:
        """Undo ``share`` for the inputs in a directory, which no call is using."""

    def open_returned(self, path: Path) -> contextlib.AbstractContextManager[Path]:
        """Return a context with the path at which the worker finds a file that the process has returned."""
        return contextlib.nullcontext(path)

    async def finish_call(self, response: Response, _tools: Tools, /) -> None:
        """Store a call's changes to the shared files, before another call can replace them."""
        self._needs_replacement = response.is_crowded

    async def renew(self) -> bool:
        """Discard all that calls have done, and return whether that has worked. If not, the process must be closed."""
        return False

    def measure_memory(self) -> int:
        """Return the memory of the process that runs the calls."""
        return read_resident_bytes(self.pid) or 0

    def measure_scratch(self) -> int:
        """Return the memory that its temporary files take."""
        return 0

    @property
    def is_crowded(self) -> bool:
        """True if calls have left so many files or processes that the next one could reach a limit."""
        return self._needs_replacement

    def log_traceback(self, traceback: str) -> None:
        write_to_log(traceback.encode())

    def take_output(self) -> str:
        """Return the end of what the process has printed since the last call of this method."""
        return "" if self._output is None else self._output.take()

    def keep_output(self, calls: int) -> None:
        """Keep enough output for several calls, until it is next taken."""
        if isinstance(self._output, Output):
            self._output.kept_bytes = min(calls * MAX_KEPT_BYTES, PIPE_BYTES)

    @property
    def is_running(self) -> bool:
        """True until the worker closes or kills the process."""
        return self._socket.fileno() >= 0 and self.kill_reason is None

    @property
    def has_output(self) -> bool:
        """True if the process has started to respond, or has exited."""
        try:
            self._socket.recv(1, socket.MSG_PEEK)
        except BlockingIOError:
            return False
        except ConnectionError:
            pass
        return True

    async def send(self, message: Setup | Request, body: bytes = b"") -> None:
        """Send a message, or raise ``ChildDied``."""
        unsent = memoryview(encode_frame(msgspec.json.encode(message), body))
        while unsent:
            try:
                unsent = unsent[self._socket.send(unsent) :]
            except BlockingIOError:
                await trio.lowlevel.wait_writable(self._socket.fileno())
            except ConnectionError as exc:
                raise ChildDied from exc

    async def wait_for_output(self, timeout_s: float) -> bool:
        """Wait until ``has_output`` is true, and return False on timeout."""
        with trio.move_on_after(timeout_s):
            if self._output is None:
                await trio.lowlevel.wait_readable(self._socket.fileno())
            else:
                await self._output.read_until_readable(self._socket.fileno())
            return True
        return self.has_output  # this process may have been too busy to notice

    async def receive(self) -> tuple[bytes, bytes]:
        """Return the head and body of the next frame, or raise ``ChildDied``."""
        head_bytes, body_bytes = LENGTHS.unpack(await self._read(LENGTHS.size))
        if head_bytes + body_bytes > self.max_frame_bytes:
            self.kill_reason = "its response was too large"
            raise ChildDied
        return await self._read(head_bytes), await self._read(body_bytes)

    def receive_complete(self) -> list[tuple[bytes, bytes]]:
        """Return the frames that have arrived whole."""
        try:
            data = self._socket.recv(_PEEK_BYTES, socket.MSG_PEEK)
        except (BlockingIOError, ConnectionError):
            return []
        frames = []
        start = 0
        while (head_start := start + LENGTHS.size) <= len(data):
            head_bytes, body_bytes = LENGTHS.unpack_from(data, start)
            body_start = head_start + head_bytes
            if body_start + body_bytes > len(data):
                break
            start = body_start + body_bytes
            frames.append((data[head_start:body_start], data[body_start:start]))
        self._socket.recv(start)
        return frames

    async def _read(self, size_bytes: int) -> bytes:
        chunks: list[bytes] = []
        remaining = size_bytes
        while remaining:
            if chunks:
                await trio.lowlevel.checkpoint()
            try:
                chunk = self._socket.recv(min(remaining, RECEIVE_BYTES))
            except BlockingIOError:
                await trio.lowlevel.wait_readable(self._socket.fileno())
                continue
            except ConnectionError as exc:
                raise ChildDied from exc
            if not chunk:
                raise ChildDied
            chunks.append(chunk)
            remaining -= len(chunk)
        return b"".join(chunks) if size_bytes <= MAX_INLINE_BYTES else await trio.to_thread.run_sync(b"".join, chunks)

    async def aclose(self, *, is_graceful: bool = False) -> None:
        """Kill the process and its process group, wait for it to exit, and remove its temporary files.

        With ``is_graceful``, it first gets time to exit by itself.
        """
        if self._socket.fileno() < 0:
            return
        self._socket.close()
        if not is_graceful:
            self._descriptors.close()
        with self._descriptors, trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(self._clean_up, is_graceful)

    def _clean_up(self, is_graceful: bool) -> None:
        self._exit_code = self._kill(is_graceful)
        for directory in filter(None, (self._directory, *self._used_directories)):
            shutil.rmtree(directory, ignore_errors=True)

    @property
    def was_stopped(self) -> bool:
        """True if one of ``STOP_SIGNALS`` has ended a closed process."""
        return is_stop_code(self._exit_code)

    @property
    def crash_reason(self) -> Reason:
        """Why a call has failed if this closed process has ended during it."""
        return Reason.CRASHED

    def describe_exit(self) -> str:
        """Describe how a closed process ended, such as ``exited with code 3``."""
        if self.kill_reason is not None:
            return f"was killed because {self.kill_reason}"
        return describe_exit(self._exit_code)


def is_stop_code(exit_code: int | None) -> bool:
    """Return whether an exit code stands for one of ``STOP_SIGNALS``, also in the form that shells give it."""
    return any(exit_code in (-number, SIGNAL_BASE + number) for number in STOP_SIGNALS)
