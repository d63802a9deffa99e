"""A worker's child processes. They start on demand, and each is reused until it crashes or is killed."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Final

import msgspec
import structlog
import trio

from swarm.errors import ConfigurationError
from swarm.executors.base import TaskDeferred, TaskFailed
from swarm.functions.messages import Imported, Offered, Request, Response, Setup
from swarm.functions.process import ChildDied, ChildProcess
from swarm.model import Reason
from swarm.process.settings import ENVIRONMENT_PREFIX

__all__: list[str] = []

#: A worker holds about one second of extra calls. One that waits longer is released, so that another worker can run it.
MAX_WAIT_S: Final = 2.0
#: With these, systemd lets a service report its state and read its credentials.
_SERVICE_VARIABLES: Final = ("NOTIFY_SOCKET", "CREDENTIALS_DIRECTORY")
_RESPONSES: Final = msgspec.json.Decoder(Response)

log = structlog.get_logger()


class SourceChanged(TaskDeferred):
    """A new child has another version of a function than the worker offers, or none."""


class Children:
    """A pool of child processes. Create it with ``open_children``.

    Attributes:
        functions: The functions that the first child found.
    """

    def __init__(self, targets: Sequence[str], size: int, environment: Mapping[str, str]) -> None:
        self.size: Final = size
        self.functions: tuple[Offered, ...] = ()
        self._setup: Final = Setup(tuple(targets))
        self._environment: Final = environment
        self._permits: Final = trio.Semaphore(size)
        #: The most recently used child is last, and is used first.
        self._idle: list[ChildProcess] = []

    async def start(self) -> None:
        """Start the first child, or raise ``ConfigurationError`` if it cannot import the modules."""
        child, self.functions = await self._start_child()
        self._idle.append(child)

    async def aclose(self) -> None:
        """Kill the idle children. A busy one is killed when its call is cancelled."""
        while self._idle:
            await self._idle.pop().aclose()

    async def call(self, request: Request, body: bytes, *, version: str, timeout_s: float) -> tuple[Response, bytes]:
        """Run a call, and return the response and the result's record. Cancellation kills its child.

        Raises:
            TaskFailed: The call timed out, or the child crashed or could not start.
            TaskDeferred: All children stayed busy.
            SourceChanged: The function no longer has this version.
        """
        await self._acquire_permit()
        try:
            child = await self._take_child()
            if child.versions.get(request.function) != version:
                self._idle.insert(0, child)
                reason = f"{request.function} has changed since the worker started"
                log.warning("function_withdrawn", reason=reason, todo="restart the worker to offer the new version")
                raise SourceChanged(reason, retry_after_s=0.0, site_held=True)
            try:
                response = await _exchange(child, request, body, timeout_s)
            except BaseException:
                await child.aclose()
                raise
            self._idle.append(child)
            return response
        finally:
            self._permits.release()

    async def _acquire_permit(self) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        if self._permits.value:
            self._permits.acquire_nowait()
            return
        with trio.move_on_after(MAX_WAIT_S):
            await self._permits.acquire()
            return
        raise TaskDeferred("all child processes are busy", retry_after_s=0.0, site_held=True)

    async def _take_child(self) -> ChildProcess:
        while self._idle:
            child = self._idle.pop()
            if not child.has_output:
                return child
            await child.aclose()  # it died between calls, so no call is to blame
        try:
            child, _ = await self._start_child()
        except ConfigurationError as exc:
            log.warning("child_not_started", reason=str(exc), todo=exc.hint)
            raise TaskFailed(Reason.CRASHED, "the worker could not start a child process; see its log") from exc
        return child

    async def _start_child(self) -> tuple[ChildProcess, tuple[Offered, ...]]:
        try:
            child = ChildProcess(self._environment)
        except OSError as exc:
            raise ConfigurationError(f"--tasks: cannot start a child process: {exc.strerror}") from exc
        try:
            await child.send(self._setup)
            head, _ = await child.receive()
            imported = msgspec.json.decode(head, type=Imported)
            if imported.error is not None:
                raise ConfigurationError(imported.error, hint=imported.hint or None)
        except ChildDied:
            await child.aclose()
            raise ConfigurationError(f"--tasks: the process that imports the modules {child.describe_exit()}") from None
        except BaseException:
            await child.aclose()
            raise
        child.versions = {function.name: function.version for function in imported.functions}
        return child, imported.functions


async def _exchange(child: ChildProcess, request: Request, body: bytes, timeout_s: float) -> tuple[Response, bytes]:
    try:
        await child.send(request, body)
        if not await child.wait_for_output(timeout_s):
            raise TaskFailed(Reason.RUN_TOO_LONG, f"the call did not finish within {timeout_s:g} s", retryable=True)
        head, record = await child.receive()
    except ChildDied:
        await child.aclose()
        raise TaskFailed(Reason.CRASHED, f"the function's process {child.describe_exit()}") from None
    return _RESPONSES.decode(head), record


@asynccontextmanager
async def open_children(targets: Sequence[str], size: int, environment: Mapping[str, str]) -> AsyncIterator[Children]:
    """Open a pool whose children import ``targets``. Without targets, it starts no process.

    Raises:
        ConfigurationError: The modules cannot be imported.
    """
    children = Children(targets, size, environment)
    try:
        if targets:
            await children.start()
        yield children
    finally:
        await children.aclose()


def remove_secrets(environment: Mapping[str, str], invite: str | None) -> dict[str, str]:
    """Return an environment without the swarm's settings, and without any variable that holds the join link."""
    return {
        name: value
        for name, value in environment.items()
        if not name.startswith(ENVIRONMENT_PREFIX)
        and name not in _SERVICE_VARIABLES
        and not (invite and invite in value)
    }
