"""The processes of a pool on this machine, and the pipes to them.

The standard classes cannot provide these, because a process that dies must fail only its own task. Their processes
share one pipe for results, which such a process may leave locked or with half of a message.
"""

from __future__ import annotations

import abc
import functools
import itertools
import multiprocessing.heap
import multiprocessing.spawn
import pickle
import queue
import selectors
import signal
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import CancelledError
from concurrent.futures.process import BrokenProcessPool
from multiprocessing.connection import Connection
from typing import Any, Final, NamedTuple

from swarm.apps.programs.forks import ignore_fork_warning
from swarm.apps.programs.guest.own import LAYERS_REQUEST, NUMBER_BYTES, Activity, Reply, Setup, Task
from swarm.apps.programs.guest.replies import load_reply
from swarm.apps.programs.guest.task_pipe import END, Message, encode_task, write_message
from swarm.apps.programs.lanes.base import Lane
from swarm.apps.programs.loading import Reference
from swarm.errors import TaskError

#: Gets a task's reply, or its exception.
Done = Callable[[Reply | BaseException], None]
_SERVE: Final = Reference("swarm.apps.programs.guest.own", "serve")
#: Every system's pipes hold this much, so writing it never blocks.
_PIPE_BYTES: Final = 8192
#: The time that idle processes get to exit when their pool is terminated. An initializer may have registered clean-ups.
_GRACE_S: Final = 0.1
#: While calls wait, a ``Pool`` gives up once each of its processes has failed to start this many times in a row.
_MAX_FAILURES: Final = 10
#: The message of ``ProcessPoolExecutor``.
_BROKEN: Final = "A process in the process pool was terminated abruptly while the future was running or pending."
#: The names of the processes that must not import the main module.
_without_main: Final[set[str]] = set()


class ProcessDied(TaskError, BrokenProcessPool):
    """A process has died during a call. The pool's other calls continue."""


class _Child(NamedTuple):
    process: Any
    link: Connection
    cell: Any
    #: The number of its predecessors in a row that have failed to start.
    failures: int

    @property
    def activity(self) -> int:
        return int(self.cell.create_memoryview().cast("q")[0])


class _Pending(NamedTuple):
    function: str
    done: Done
    layers: Sequence[bytes]
    size_bytes: int


class ProcessLane(Lane):
    """A lane of up to ``size`` processes that run tasks from one queue. It has no resources until one has started.

    Attributes:
        by_pid: The processes. As in the standard class, those of a ``Pool`` remain here after it has closed.
        breakage: The reason why the pool can run no more tasks.
    """

    def __init__(self, size: int) -> None:
        self.by_pid: Final[dict[int, Any]] = {}
        self.breakage: str | None = None
        self._size: Final = size
        self._context: Any = None
        self._numbers: Final = itertools.count(1)
        #: The messages that might block, for the sending thread.
        self._outbox: Final[queue.Queue[Message | None]] = queue.Queue()
        self._receiver: Final = threading.Thread(target=self._receive, name="pool_results", daemon=True)
        #: Before Python 3.13, a thread counts as ended once Ctrl-C has interrupted its ``join``.
        self._ended: Final = threading.Event()
        #: Guards the following attributes.
        self._lock: Final = threading.RLock()
        self._children: Final[list[_Child]] = []
        self._pending: Final[dict[int, _Pending]] = {}
        self._pending_bytes = 0
        self._is_closed = False
        self._is_stopped = False

    @property
    def size(self) -> int:
        return self._size

    def check_open(self) -> None:
        if self.breakage:
            raise BrokenProcessPool(self.breakage)

    def start(self, count: int, failures: int = 0) -> None:
        """Create processes now, so that forks have the program's present state. They wait for ``wake``."""
        with self._lock:
            while len(self._children) < count and not self._is_closed:
                self._start_child(failures)

    def wake(self, count: int | None = None) -> None:
        """Let all processes, or at least ``count``, run their initializer and their tasks."""
        with self._lock:
            self.start(count or self._size)
            if self._receiver.ident is None and not self._is_closed:
                for child in self._children:
                    _send(child.link, bytes([child.failures]))
                arguments = (self._outbox, self._writer)
                threading.Thread(target=_send_outbox, args=arguments, name="pool_tasks", daemon=True).start()
                self._receiver.start()

    def submit(self, function: str, task: Task, layers: Sequence[bytes], done: Done) -> None:
        number = next(self._numbers)
        message = encode_task(number, tuple(task))
        size_bytes = sum(map(len, message))
        with self._lock:
            if self._is_closed:
                raise BrokenProcessPool(self.breakage) if self.breakage else CancelledError()
            if self._receiver.ident is None or len(self._children) < self._size:
                self.wake(min(self._size, len(self._pending) + 1))
            self._pending[number] = _Pending(function, done, layers, size_bytes)
            self._pending_bytes += size_bytes
            if self._pending_bytes < _PIPE_BYTES and not self._outbox.unfinished_tasks:
                write_message(self._writer, message)
            else:
                self._outbox.put(message)

    def close(self) -> None:
        """Let the processes exit after the tasks that have been submitted."""
        with self._lock:
            if self._is_closed:
                return
            self._is_closed = True
            for _ in self._children:
                self._outbox.put(END)
            if self._context is not None and self._receiver.ident is None:  # they have run none of the program's code
                for child in self._children:
                    child.process.kill()
                self._receive()
                self._writer.close()

    def abort(self) -> None:
        """Terminate the processes. One that survives the signal starts no further task."""
        with self._lock:
            if self._is_stopped:  # a second signal would interrupt their handlers
                return
            self._is_stopped = True
            may_clean_up = self._children and not self._pending and self._setup.initializer is not None
            for child in self._children:
                child.cell.create_memoryview().cast("q")[1] = True
            self.close()
        if may_clean_up:
            self._ended.wait(_GRACE_S)
        self._fail_all()
        for child in list(self._children):
            child.process.terminate()

    def wait(self) -> None:
        """Wait until the processes have ended, after ``close`` or ``abort``."""
        if self._context is not None and self._receiver is not threading.current_thread():
            self._ended.wait()
            if self._receiver.is_alive():  # it refers to the initializer, and so to the script's globals
                self._receiver.join()

    @abc.abstractmethod
    def _choose_start(self) -> tuple[Any, Setup]:
        """Return the processes' ``multiprocessing`` context and their setup."""

    def _start_child(self, failures: int) -> None:
        if self._context is None:
            context, self._setup = self._choose_start()
            self._reader, self._writer = context.Pipe(duplex=False)
            self._queue_lock = context.Lock()
            self._selector = selectors.DefaultSelector()  # epoll and kqueue accept descriptors while a thread waits
            self._context = context
        link, other_end = self._context.Pipe()
        cell = multiprocessing.heap.BufferWrapper(2 * NUMBER_BYTES)
        cell.create_memoryview()[:] = bytes(2 * NUMBER_BYTES)
        unused = []
        if self._context.get_start_method() == "fork":
            unused = [self._writer, link, *(child.link for child in self._children)]
        arguments = (self._reader, self._queue_lock, other_end, cell, self._setup, unused)
        process = self._context.Process(target=_SERVE, args=arguments, daemon=self._setup.is_pool)
        if self._setup.is_pool:
            process.name = process.name.replace("Process", "PoolWorker")
        if not self._setup.imports_main:
            _patch_preparation()
            _without_main.add(process.name)
        with other_end, ignore_fork_warning():
            process.start()
        child = _Child(process, link, cell, failures)
        self._children.append(child)
        self.by_pid[process.pid] = process
        self._selector.register(link, selectors.EVENT_READ, child)
        self._selector.register(process.sentinel, selectors.EVENT_READ, child)
        if self._receiver.ident is not None:
            _send(link, bytes([failures]))

    def _receive(self) -> None:
        """Handle the children's messages and exits. Until the pool is closed, there is always a child."""
        with self._selector, self._reader:  # closing the reader ends a write that nobody would read
            try:
                while self._children:
                    self._handle_events()
            except BaseException as exc:  # noqa: BLE001 -- no call may be left waiting
                self._break(f"the pool cannot continue: {exc!r}")
        self._outbox.put(None)
        self._fail_all()
        self._ended.set()

    def _handle_events(self) -> None:
        for key, _ in self._selector.select():
            if key.fileobj is not key.data.link:
                self._reap(key.data)
                return  # the other events may be that child's
            self._read(key.data)

    def _read(self, child: _Child) -> None:
        try:
            message = memoryview(child.link.recv_bytes())
        except (EOFError, OSError):
            self._close_link(child)
            return
        number = int.from_bytes(message[:NUMBER_BYTES])
        if number != LAYERS_REQUEST:
            self._answer(number, load_reply(message[NUMBER_BYTES:]))
        elif pending := self._pending.get(child.activity):
            _send(child.link, pickle.dumps(pending.layers[int.from_bytes(message[NUMBER_BYTES:]) :]))

    def _close_link(self, child: _Child) -> None:
        with self._lock:  # a new child may get the same descriptor
            self._selector.unregister(child.link)
            child.link.close()

    def _answer(self, number: int, outcome: Reply | BaseException) -> None:
        with self._lock:
            pending = self._pending.pop(number, None)
            if pending is None:
                return
            self._pending_bytes -= pending.size_bytes
        pending.done(outcome)

    def _reap(self, child: _Child) -> None:
        """Replace a process that has ended, and fail its task if it had one."""
        while not child.link.closed:
            if child.link.poll():
                self._read(child)
            else:
                self._close_link(child)
        self._selector.unregister(child.process.sentinel)
        child.process.join()
        code = child.process.exitcode or 0  # another thread may have reaped it
        with self._lock:
            breakage = self._find_breakage(child, code)
            self._children.remove(child)
            if not (self._is_closed and self._setup.is_pool):
                del self.by_pid[child.process.pid]
            if breakage is None:
                has_failed = child.activity == Activity.STARTING and self._pending
                self.start(len(self._children) + 1, min(child.failures + 1, _MAX_FAILURES) if has_failed else 0)
        if breakage is not None:
            self._break(breakage)
        elif pending := self._pending.get(child.activity):
            ending = f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"
            self._answer(child.activity, ProcessDied(pending.function, "", "crashed", f"its process {ending}"))

    def _find_breakage(self, child: _Child, code: int) -> str | None:
        """Return the reason why the pool cannot continue after a process has ended."""
        if child.activity == Activity.READING:  # it has the queue's lock, or part of a message
            return _BROKEN
        if not self._setup.is_pool:
            # Programs terminate an executor's processes in order to stop all of its calls.
            return _BROKEN if child.activity == Activity.STARTING or code == -signal.SIGTERM else None
        if all(one.activity == Activity.STARTING and one.failures == _MAX_FAILURES for one in self._children):
            return "a process of the pool has ended while it started, or in its initializer"
        return None

    def _break(self, reason: str) -> None:
        if not self._is_stopped:
            self.breakage = reason
            self.abort()

    def _fail_all(self) -> None:
        for number in list(self._pending):
            self._answer(number, BrokenProcessPool(self.breakage) if self.breakage else CancelledError())


def _send_outbox(outbox: queue.Queue[Message | None], writer: Connection) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGPIPE])  # the program may have restored its default action
    with writer:
        while (message := outbox.get()) is not None:
            write_message(writer, message)
            del message  # it may be large
            outbox.task_done()


def _send(connection: Connection, message: bytes) -> None:
    try:  # noqa: SIM105 -- a context manager would be a noticeable part of a short call's cost
        connection.send_bytes(message)
    except OSError:  # the receiver learns of a process's end from its sentinel
        pass


@functools.cache
def _patch_preparation() -> None:
    """Keep some new interpreters from importing the main module, which would create the pool again."""
    get_data = multiprocessing.spawn.get_preparation_data

    def get_own_data(name: str) -> dict[str, Any]:
        data = get_data(name)
        if name in _without_main:
            return {key: value for key, value in data.items() if not key.startswith("init_main_")}
        return data

    multiprocessing.spawn.get_preparation_data = get_own_data
