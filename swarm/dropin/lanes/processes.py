"""The processes of a pool on this machine. They start as those of the standard pools do, and share one queue."""

from __future__ import annotations

import functools
import itertools
import multiprocessing.connection
import multiprocessing.heap
import multiprocessing.spawn
import pickle
import queue
import select
import signal
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import CancelledError
from concurrent.futures.process import BrokenProcessPool
from multiprocessing.connection import Connection
from typing import Any, Final, NamedTuple

from swarm.dropin.guest import own
from swarm.dropin.guest.own import LAYERS_REQUEST, NUMBER_BYTES, Activity, Reply, Setup, Task
from swarm.dropin.loading import Reference
from swarm.errors import TaskError

__all__: list[str] = []

#: Gets a task's reply, or its exception.
Done = Callable[[Reply | BaseException], None]
#: Every system's pipes hold this much, so writing it never blocks.
_PIPE_BYTES: Final = 8192
#: The time that idle processes get to exit when their pool is terminated. An initializer may have registered clean-ups.
_GRACE_S: Final = 0.1
#: The names of the processes that must not import the main module.
_without_main: Final[set[str]] = set()


class ProcessDied(TaskError, BrokenProcessPool):
    """A process has died during a call. The pool's other calls continue."""


class _Child(NamedTuple):
    process: Any
    link: Connection
    cell: Any

    @property
    def activity(self) -> int:
        return int(self.cell.create_memoryview().cast("q")[0])


class _Pending(NamedTuple):
    function: str
    done: Done
    layers: Sequence[bytes]
    size_bytes: int


class OwnProcesses:
    """Processes that run tasks.

    Args:
        context: Their ``multiprocessing`` context.
        size: Their greatest number. Those that ``start`` does not create start when there are tasks for them.
        setup: See ``Setup``.
        by_pid: Gets the processes for as long as they exist.
        imports_main: New interpreters import the main module, as they usually do.
    """

    def __init__(
        self, context: Any, size: int, setup: Setup, by_pid: dict[int, Any], *, imports_main: bool = True
    ) -> None:
        self._context: Final = context
        self._size: Final = size
        self._setup: Final = setup
        self._by_pid: Final = by_pid
        self._imports_main: Final = imports_main
        self._reader, self._writer = context.Pipe(duplex=False)
        self._queue_lock: Final = context.Lock()
        #: A message on this makes the receiver look at the children again.
        self._wakeup_reader, self._wakeup_writer = context.Pipe(duplex=False)
        self._numbers: Final = itertools.count(1)
        #: The messages that might block, for the sending thread.
        self._outbox: Final[queue.SimpleQueue[bytes | None]] = queue.SimpleQueue()
        #: Guards the following attributes.
        self._lock: Final = threading.RLock()
        self._children: Final[list[_Child]] = []
        self._pending: Final[dict[int, _Pending]] = {}
        self._pending_bytes = 0
        self._unsent = 0
        self._sender: threading.Thread | None = None
        self._receiver: threading.Thread | None = None
        self._is_closed = False
        self._error: BrokenProcessPool | None = None

    def start(self, count: int) -> None:
        """Create processes now, so that forks have the program's present state. They wait for ``wake``."""
        with self._lock:
            while len(self._children) < count and not self._is_closed:
                self._start_child()

    def wake(self) -> None:
        """Let the processes run their initializer and their tasks."""
        with self._lock:
            if self._receiver is None and not self._is_closed:
                for child in self._children:
                    _send(child.link, b"\1")
                self._receiver = threading.Thread(target=self._receive, name="pool_results", daemon=True)
                self._receiver.start()

    def check_open(self) -> None:
        if self._error is not None:
            raise BrokenProcessPool(*self._error.args)

    def submit(self, function: str, task: Task, layers: Sequence[bytes], done: Done) -> None:
        number = next(self._numbers)
        message = number.to_bytes(NUMBER_BYTES) + pickle.dumps(tuple(task), pickle.HIGHEST_PROTOCOL)
        with self._lock:
            self.check_open()
            if self._receiver is None or len(self._children) < self._size:
                self.start(min(self._size, len(self._pending) + 1))
                self.wake()
            self._pending[number] = _Pending(function, done, layers, len(message))
            self._pending_bytes += len(message)
            self._enqueue(message)

    def close(self) -> None:
        """Let the processes exit. They have no tasks."""
        with self._lock:
            if self._is_closed:
                return
            self._is_closed = True
            for child in self._children:
                if self._receiver is None:
                    _send(child.link, b"")
                else:
                    self._pending_bytes += NUMBER_BYTES
                    self._enqueue(b"")
            _send(self._wakeup_writer, b"")

    def abort(self) -> None:
        """Cancel the tasks, and end the processes."""
        with self._lock:
            may_clean_up = not self._pending and self._setup.initializer is not None
            deadline = time.monotonic() + (_GRACE_S if may_clean_up else 0)
            children = list(self._children)
            self.close()
        self._fail_all(CancelledError())
        for child in children:
            left_s = deadline - time.monotonic()
            if left_s <= 0 or not multiprocessing.connection.wait([child.process.sentinel], left_s):
                child.process.terminate()

    def wait(self) -> None:
        """Wait until the processes have ended, after ``close`` or ``abort``."""
        if self._receiver is None:
            for child in self._children:
                child.process.join()
        elif self._receiver is not threading.current_thread():
            self._receiver.join()

    def _start_child(self) -> None:
        link, other_end = self._context.Pipe()
        cell = multiprocessing.heap.BufferWrapper(NUMBER_BYTES)
        cell.create_memoryview().cast("q")[0] = Activity.STARTING
        target: object = own.serve
        unused = [self._writer, link, *(child.link for child in self._children)]
        if self._context.get_start_method() != "fork":
            target = Reference(own.__name__, "serve")
            unused = []
        arguments = (self._reader, self._queue_lock, other_end, cell, self._setup, unused)
        process = self._context.Process(target=target, args=arguments, daemon=self._setup.is_pool)
        if self._setup.is_pool:
            process.name = process.name.replace("Process", "PoolWorker")
        if not self._imports_main:
            _skip_main(process.name)
        with other_end:
            process.start()
        self._children.append(_Child(process, link, cell))
        self._by_pid[process.pid] = process
        if self._receiver is not None:
            _send(link, b"\1")
            if self._receiver is not threading.current_thread():
                _send(self._wakeup_writer, b"")

    def _enqueue(self, message: bytes) -> None:
        """Write to the processes' queue. A thread does that if it might block."""
        if self._pending_bytes < _PIPE_BYTES and not self._unsent:
            _send(self._writer, message)
            return
        if self._sender is None:
            self._sender = threading.Thread(target=self._send_outbox, name="pool_tasks", daemon=True)
            self._sender.start()
        self._unsent += 1
        self._outbox.put(message)

    def _send_outbox(self) -> None:
        while (message := self._outbox.get()) is not None:
            _send(self._writer, message)
            del message  # it may be large
            with self._lock:
                self._unsent -= 1

    def _receive(self) -> None:
        try:
            while True:
                with self._lock:
                    children = list(self._children)
                    if self._is_closed and not children:
                        return
                self._serve(children)
        except BaseException as exc:  # noqa: BLE001 -- no call may be left waiting
            self._break(f"the pool cannot continue: {exc!r}")
        finally:
            self._reader.close()  # this ends a write that nobody would read
            self._outbox.put(None)

    def _serve(self, children: Sequence[_Child]) -> None:
        """Handle the messages of some children, until one of them has ended or there is a new one."""
        links = {child.link.fileno(): child for child in children}
        sentinels = {child.process.sentinel: child for child in children}
        poller = select.poll()
        for descriptor in (*links, *sentinels, self._wakeup_reader.fileno()):
            poller.register(descriptor, select.POLLIN)
        while True:
            for descriptor, _ in poller.poll():
                if descriptor in sentinels:
                    self._reap(sentinels[descriptor])
                    return
                if descriptor not in links:
                    self._wakeup_reader.recv_bytes()
                    return
                if not self._read(links[descriptor]):
                    poller.unregister(descriptor)

    def _read(self, child: _Child) -> bool:
        """Handle a child's next message. Return False if there will be none."""
        try:
            message = memoryview(child.link.recv_bytes())
        except (EOFError, OSError):
            return False
        number = int.from_bytes(message[:NUMBER_BYTES])
        if number == LAYERS_REQUEST:
            if pending := self._pending.get(child.activity):
                _send(child.link, pickle.dumps(pending.layers[int.from_bytes(message[NUMBER_BYTES:]) :]))
            return True
        try:
            outcome = pickle.loads(message[NUMBER_BYTES:])  # noqa: S301 -- it is from the program's own process
        except BaseException as exc:  # noqa: BLE001 -- the program's classes may raise anything
            outcome = BrokenProcessPool(f"the result cannot be unpickled: {exc!r}")
            outcome.__cause__ = exc
        self._finish(number, outcome)
        return True

    def _finish(self, number: int, outcome: Reply | BaseException) -> None:
        with self._lock:
            pending = self._pending.pop(number, None)
            if pending is None:
                return
            self._pending_bytes -= pending.size_bytes
        pending.done(outcome)

    def _reap(self, child: _Child) -> None:
        """Replace a process that has ended, and fail its task if it had one."""
        while child.link.poll() and self._read(child):
            pass
        child.process.join()
        code = child.process.exitcode
        activity = child.activity
        with self._lock:
            self._children.remove(child)
            self._by_pid.pop(child.process.pid, None)
            child.link.close()
            if self._is_closed:
                return
        # A process that exits, as after Ctrl-C, releases the lock of the queue. One that is killed cannot.
        # Programs terminate an executor's processes in order to stop all of its calls.
        if activity == Activity.STARTING:
            self._break("a process of the pool has ended while it started, or in its initializer")
        elif (activity == Activity.READING and code < 0) or (code == -signal.SIGTERM and not self._setup.is_pool):
            self._break(f"a process of the pool was killed by signal {-code}")
        else:
            has_retired = self._setup.max_tasks is not None and self._setup.is_pool
            self.start(self._size if has_retired else min(self._size, len(self._pending)))
            if pending := self._pending.get(activity):
                ending = f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"
                self._finish(activity, ProcessDied(pending.function, "", "crashed", f"its process {ending}"))

    def _break(self, message: str) -> None:
        with self._lock:
            self._error = BrokenProcessPool(message)
            self._is_closed = True
            for child in self._children:
                child.process.terminate()
        self._fail_all(self._error)

    def _fail_all(self, error: BaseException) -> None:
        for number in list(self._pending):
            self._finish(number, error)


def _send(connection: Connection, message: bytes) -> None:
    try:  # noqa: SIM105 -- a context manager would be a noticeable part of a short call's cost
        connection.send_bytes(message)
    except OSError:  # the receiver learns of a process's end from its sentinel
        pass


def _skip_main(name: str) -> None:
    """Keep a new interpreter from importing the main module, which would create the pool again."""
    _patch_preparation()
    _without_main.add(name)


@functools.cache
def _patch_preparation() -> None:
    get_data = multiprocessing.spawn.get_preparation_data

    def get_own_data(name: str) -> dict[str, Any]:
        data = get_data(name)
        if name in _without_main:
            return {key: value for key, value in data.items() if not key.startswith("init_main_")}
        return data

    multiprocessing.spawn.get_preparation_data = get_own_data
