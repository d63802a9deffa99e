"""The worker's end of a child process."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping
from typing import Final

import msgspec
import trio

from swarm.functions.messages import Request, Setup
from swarm.process.frames import LENGTHS, encode_frame

__all__: list[str] = []

RECEIVE_BYTES: Final = 256 * 1024
#: A larger frame is assembled in a thread.
MAX_INLINE_BYTES: Final = 1024 * 1024
#: A process that is stuck in a system call cannot be killed at once.
KILL_TIMEOUT_S: Final = 5.0
_STDERR: Final = 2
#: The child also searches the worker's path, which an application may have extended.
_PROGRAM: Final = """import sys
sys.path += [entry for entry in sys.argv[2:] if entry not in sys.path]
from swarm.functions.child import main
main(int(sys.argv[1]))"""


class ChildDied(Exception):
    """The process exited before it responded."""


class ChildProcess:
    """A new interpreter that runs ``swarm.functions.child``.

    It has its own session, so Ctrl-C does not reach it, and the processes that it starts can be killed with it.

    Attributes:
        versions: The version of each function that it has imported.
    """

    def __init__(self, environment: Mapping[str, str]) -> None:
        self.versions: dict[str, str] = {}
        with contextlib.ExitStack() as own_ends, contextlib.ExitStack() as child_ends:
            self._socket, connection = socket.socketpair()
            own_ends.enter_context(self._socket)
            child_ends.enter_context(connection)
            lifeline, write_end = os.pipe()
            own_ends.callback(os.close, write_end)
            child_ends.callback(os.close, lifeline)
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-c", _PROGRAM, str(lifeline), *map(os.path.abspath, sys.path)],
                stdin=connection.fileno(),
                stdout=_STDERR,
                env=environment,
                pass_fds=[lifeline],
                start_new_session=True,
            )
            self._descriptors = own_ends.pop_all()
        self._socket.setblocking(False)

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
            await trio.lowlevel.wait_readable(self._socket.fileno())
            return True
        return self.has_output  # this process may have been too busy to notice

    async def receive(self) -> tuple[bytes, bytes]:
        """Return the head and body of the next frame, or raise ``ChildDied``."""
        head_bytes, body_bytes = LENGTHS.unpack(await self._read(LENGTHS.size))
        return await self._read(head_bytes), await self._read(body_bytes)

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

    async def aclose(self) -> None:
        """Kill the process and its process group, and wait for it to exit."""
        if self._socket.fileno() < 0:
            return
        with contextlib.suppress(ProcessLookupError, PermissionError):  # macOS refuses to signal a zombie
            os.killpg(self._process.pid, signal.SIGKILL)
        self._descriptors.close()
        with trio.CancelScope(shield=True), contextlib.suppress(subprocess.TimeoutExpired):
            await trio.to_thread.run_sync(self._process.wait, KILL_TIMEOUT_S)

    def describe_exit(self) -> str:
        """Describe how a closed process ended, such as ``exited with code 3``."""
        code = self._process.returncode
        if code is None or code >= 0:
            return f"exited with code {code}"
        if code == -signal.SIGKILL:
            return "was killed by SIGKILL, possibly because it ran out of memory"
        names = {member.value: member.name for member in signal.Signals}
        return f"was killed by {names.get(-code, f'signal {-code}')}"
