"""The supervised process's end. It starts the supervisor, and asks for its record."""

from __future__ import annotations

import contextlib
import errno
import gc
import json
import os
import pickle
import signal
import socket
import time
from threading import get_native_id
from types import FrameType
from typing import Any, Final

import msgspec

from swarm.apps.functions.supervisor.files import Listener
from swarm.apps.functions.supervisor.memory import REQUEST_PREFIX, STOP_SIGNAL, Memory, Role
from swarm.apps.functions.supervisor.record import Finding
from swarm.apps.functions.supervisor.server import CallRecord, Server
from swarm.apps.functions.supervisor.surroundings import Surroundings
from swarm.apps.functions.supervisor.system_calls import build_filter
from swarm.apps.functions.supervisor.tracing import Stop, Tracer, install_filter, permit_tracer
from swarm.apps.functions.wrappers import get_package
from swarm.content.environment import Clearance, Kind, Supervision
from swarm.system.platform.processes import set_process_name

#: A job gets this long to end after its call. It may have just been told to.
_JOB_GRACE_S: Final = 1.0
_JOB_INTERVAL_S: Final = 0.02


class CallStopped(BaseException):
    """The call was about to have a lasting effect, although it may have a gap."""


def can_supervise() -> bool:
    """Try the mechanism on a fork. Containers, security modules and debuggers can each forbid a part of it."""
    reader, writer = os.pipe()
    if not (pid := os.fork()):
        try:
            os.read(reader, 1)
            install_filter(build_filter(has_network=False))
            os.stat(REQUEST_PREFIX)
        finally:
            os._exit(0)
    try:
        tracer = Tracer(pid)
        os.write(writer, b".")
        stop = Stop(next(tracer.iter_stopped(pid)))
        stop.refuse()
        return stop.read_text(stop.arguments[stop.call.operands[0].path]) == REQUEST_PREFIX  # type: ignore[union-attr, index]
    except (AttributeError, OSError, StopIteration):
        return False
    finally:
        os.close(reader)
        os.close(writer)
        with contextlib.suppress(ChildProcessError, ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)


class Supervisor:
    """The supervisor of this process, whose main thread begins with the role ``WORKER``.

    Only that thread may use the methods that return something.
    """

    def __init__(self, surroundings: Surroundings) -> None:
        self._memory: Final = Memory()
        self.state: Final = self._memory.state
        self.swap_role(Role.WORKER)
        self._start(surroundings)
        install_filter(build_filter(has_network=not surroundings.is_isolated))
        signal.signal(STOP_SIGNAL, self._on_stop_signal)

    @property
    def is_recording(self) -> bool:
        """False while this thread does the worker's own work."""
        return self._memory.roles[get_native_id()] != Role.WORKER

    def swap_role(self, role: int) -> int:
        """Give this thread a role, and return its earlier one."""
        thread = get_native_id()
        earlier = self._memory.roles[thread]
        self._memory.roles[thread] = role
        return earlier

    def begin_task(self, clearance: Clearance | None) -> None:
        _send("begin_task", msgspec.to_builtins(clearance))

    def set_listener(self, listener: Listener) -> None:
        _send("set_listener", pickle.dumps(listener).hex())

    def set_temporary(self, directory: str) -> None:
        _send("set_temporary", directory)

    def ignore_listing(self, directory: str) -> None:
        """Keep the listings of a directory out of the task's record, unless a program other than Python makes them."""
        _send("ignore_listing", directory)

    def ignore_module_searches(self, directory: str) -> None:
        """Keep the listings of a directory by further Pythons out of all records. They have it on ``sys.path``."""
        _send("ignore_module_searches", directory)

    def begin_call(self) -> None:
        """Raise ``CallStopped`` if the call must not even start."""
        if self.state.has_handles:
            _send("check_handles")
        self.check_stopped()

    def check_stopped(self) -> None:
        if self.state.is_stopped:
            raise CallStopped

    def doubt(self, kind: Kind, name: str) -> None:
        """Add something that this process has found itself to the reasons for stopping a call."""
        _send("doubt", kind, name)

    def find_refusal(self) -> str | None:
        """Return what a guarded import was kept from doing, if anything."""
        refusal: str | None = self._ask("get_refusal")[0] if self.state.is_stopped else None
        return refusal

    def end_jobs(self) -> None:
        """Wait briefly for the background jobs of a call, and kill the rest, which is a fault."""
        deadline = time.monotonic() + _JOB_GRACE_S
        while self.state.has_forked and self._ask("has_jobs")[0]:
            if time.monotonic() > deadline:
                _send("end_jobs")
                return
            time.sleep(_JOB_INTERVAL_S)

    def wait_for_jobs(self) -> None:
        """Wait until a call's background jobs have ended. Its servers may still run."""
        while self._ask("has_jobs")[0]:
            time.sleep(_JOB_INTERVAL_S)

    def end_descendants(self) -> None:
        _send("end_descendants")

    def end_call(self) -> CallRecord:
        """Return what has happened since the last request."""
        record: CallRecord = self._ask("end_call")
        return record

    def end_task(self) -> tuple[list[Finding], Supervision]:
        findings, supervision = self._ask("end_task")
        return findings, supervision

    def call_mirror(self, method: str, *arguments: object) -> Any:
        """Call a method of ``swarm.apps.functions.fetching.mirror.Mirror``."""
        (result,) = self._ask("call_mirror", method, pickle.dumps(arguments).hex())
        if isinstance(result, OSError):
            raise result
        return result

    def _ask(self, *request: object) -> Any:
        self._memory.reply[0] = 0  # if the supervisor fails, an earlier reply must not count
        _send(*request)
        return pickle.loads(self._memory.reply)  # noqa: S301 -- a fork of this process has written it

    def _on_stop_signal(self, _number: int, frame: FrameType | None) -> None:
        """Interrupt the call, but not the code that is ending it. The signal is repeated."""
        if self.is_recording and frame is not None and get_package(frame) not in ("contextlib", "swarm"):
            self.check_stopped()

    def _start(self, surroundings: Surroundings) -> None:
        """Fork twice, because a call may wait for all of its children."""
        pid = os.getpid()
        ours, theirs = socket.socketpair()
        if not (parent := os.fork()):
            try:
                if not os.fork():
                    _supervise(pid, theirs, self._memory, surroundings)
            finally:
                os._exit(0)
        theirs.close()
        os.waitpid(parent, 0)
        with ours:
            permit_tracer(int(ours.recv(16)))
            ours.send(b".")
            if not ours.recv(1):
                raise OSError(errno.EPERM, "the supervisor could not attach")


def _supervise(pid: int, connection: socket.socket, memory: Memory, surroundings: Surroundings) -> None:
    gc.freeze()  # a collection would copy every page
    os.setpgid(0, 0)  # a call may signal its whole group
    set_process_name("swarm-observer")
    connection.send(b"%d" % os.getpid())
    connection.recv(1)
    server = Server(pid, memory, surroundings)
    connection.send(b".")
    null = os.open(os.devnull, os.O_RDWR)
    for name in os.listdir("/proc/self/fd"):  # the worker waits for its pipes to close
        os.dup2(null, int(name))
    server.serve()


def _send(*request: object) -> None:
    with contextlib.suppress(OSError):  # there is no such path
        os.statvfs(REQUEST_PREFIX + json.dumps(request))
