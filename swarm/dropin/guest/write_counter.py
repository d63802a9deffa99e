"""The comparison of the kernel's exact count of written bytes with the writes whose destinations are known.

The difference is a task's *surplus*, which may be in any file. A write that is not counted here can therefore make a
call run again, but cannot lose an output.
"""

from __future__ import annotations

import collections
import contextlib
import functools
import io
import logging
import math
import os
import posix
import re
import socket
import subprocess
import sys
import threading
import weakref
from collections.abc import Callable
from multiprocessing.connection import Connection
from multiprocessing.synchronize import SemLock
from typing import Any, Final

from swarm.dropin.forks import count_without_keepers, is_keeper
from swarm.dropin.guest.budget import EVENT_S, Budget
from swarm.dropin.resuming.records import Identity
from swarm.functions.wrappers import hide_frame, watch_method
from swarm.process.descendants import Descendants, Status
from swarm.process.open_files import BUFFERED_FILES
from swarm.process.platform import count_written_bytes

__all__: list[str] = []

# A recorder replaces the functions in modules' namespaces with wrappers, but not those in a tuple.
_ORIGINALS: Final = (posix.fstat, posix.write, io.FileIO.write)
#: The time that reading the kernel's count takes twice.
_MEASUREMENT_S: Final = 6e-6
#: A command that has closed its output is almost always about to exit.
_COMMAND_EXIT_S: Final = 0.5
_SQLITE_METHODS: Final = ("__exit__", "close", "commit", "execute", "executemany", "executescript", "rollback")
#: These statements let SQLite write to a file to which the call has not connected.
_OTHER_DATABASE: Final = re.compile(r"\b(attach|vacuum\b[^;]*\binto)\b", re.IGNORECASE)


class WriteCounter:
    """The known writes of this process. As a context manager, it counts all that the current thread writes.

    Attributes:
        by_inode: What Python has written to each file during the task.
        compiled_bytes: The rest of the task's files, which compiled code has either written or mapped.
        has_background_job: A process has outlived its parent or the task. Its writes are not in the kernel's count,
            which includes only the processes that this one and its commands have reaped.
    """

    def __init__(self, budget: Budget) -> None:
        self.by_inode: Final[collections.Counter[int]] = collections.Counter()
        self.compiled_bytes = 0
        self.has_background_job = False
        self._budget: Final = budget
        self._known_bytes = 0.0
        #: The kernel's count at the start of each thread's nested measurements. Only the outermost has a value.
        self._starts: Final[dict[int, list[float]]] = collections.defaultdict(list)
        self._descendants: Descendants | None = None
        self._commands: Final[weakref.WeakValueDictionary[int, Any]] = weakref.WeakValueDictionary()
        #: The IDs of the commands that have closed an output since the last count.
        self._ending: Final[set[int]] = set()
        self._has_other_database = False
        self._has_tls = False

    def install(self) -> None:
        self._descendants = Descendants(is_ignored=_writes_no_files)
        subprocess.Popen._communicate = self._count_collected(subprocess.Popen._communicate)  # type: ignore[attr-defined]
        watch_method(subprocess.Popen, "_close_pipe_fds", self._add_command)  # it is called once a command has started
        watch_method(subprocess.Popen, "_handle_exitstatus", self.note_command_end)
        watch_method(subprocess.Popen, "communicate", self._watch_unbuffered)
        SemLock.__init__ = self._measure(SemLock.__init__)  # type: ignore[method-assign]
        watch_method(Connection, "_send", lambda _connection, data: self._add(0, len(data)))
        watch_method(socket.socket, "__init__", self._watch_tls)  # importing ssl now would be slow
        logs = [getattr(handler(), "stream", None) for handler in vars(logging)["_handlerList"]]
        for value in (*logs, *vars(sys.modules["__main__"]).values()):
            if value is not sys.stdout and value is not sys.stderr:
                with contextlib.suppress(OSError, TypeError):  # its descriptor is closed, or its class has no hash
                    self.watch_file(value)

    def start_task(self) -> None:
        self.by_inode.clear()
        self.compiled_bytes = 0
        # The orphan of an earlier task may work for this one, and exit before its end.
        self.has_background_job = Status.ORPHAN in self._search_descendants()
        self._known_bytes = count_without_keepers()

    def count_unknown(self) -> float:
        """Return the rest of what the process and its finished commands have written during the task, or NaN."""
        for reference in self._commands.valuerefs():
            if command := reference():
                with contextlib.suppress(subprocess.TimeoutExpired):  # the call may not have waited for it
                    command.wait(_COMMAND_EXIT_S if command.pid in self._ending else 0)
        self._ending.clear()
        if self.has_background_job or self._search_descendants():
            self.has_background_job = True
            return math.nan
        return count_without_keepers() - self._known_bytes

    def note_command_end(self, *_args: object, **_options: object) -> None:
        """Look for the background jobs that a command has left. They may have gone by the end of the task."""
        if not self._budget.is_spent and self._search_descendants() - {Status.ATTACHED}:
            self.has_background_job = True

    def add_version(self, version: Identity) -> None:
        """Count a file that the task has written from its start, once that is complete."""
        if version.size_bytes >= 0:
            self.compiled_bytes += max(0, version.size_bytes - self.by_inode.pop(version.inode, 0))

    def add_write(self, size_bytes: int, descriptor: int, _data: object) -> None:
        """Count a call of ``os.write``."""
        read_status, _, _ = _ORIGINALS
        is_measured = self._starts.get(threading.get_ident())
        if not (self._budget.is_spent or is_measured):
            self._add(read_status(descriptor).st_ino, size_bytes)

    def watch_file(self, file: Any, /, *_args: object, **_options: object) -> None:
        """Count the writes of a buffered file. Any other value is ignored."""
        if type(file) not in BUFFERED_FILES or self._budget.is_spent:
            return
        read_status, write_descriptor, write_raw = _ORIGINALS
        raw = getattr(getattr(file, "buffer", file), "raw", None)
        if raw is None or type(raw).write is not write_raw or raw.closed or not raw.writable():
            return
        descriptor = raw.fileno()
        inode = read_status(descriptor).st_ino
        reference = weakref.ref(raw)  # a cycle would delay its closing

        def write(data: Any) -> Any:
            self._add(inode, len(data))
            target = reference()  # the garbage collector clears this before it flushes the file
            # A signal's handler may raise after an ordinary call, and the buffer would then write its data again.
            [count] = map(write_raw, [target], [data]) if target else map(write_descriptor, [descriptor], [data])
            return count

        raw.write = write

    def watch_sqlite(self, connect: Callable[..., Any]) -> Callable[..., Any]:
        """Return a ``sqlite3.connect`` whose connections count what they write. SQLite writes most pages twice."""
        module = sys.modules["_sqlite3"]
        cursor_class = self._derive(module.Cursor)
        connection_class = self._derive(module.Connection)
        connection_class.cursor = lambda self, factory=cursor_class: module.Connection.cursor(self, factory)

        @functools.wraps(connect)
        def connect_measured(*args: Any, **options: Any) -> Any:
            if len(args) <= 1 and args != (":memory:",) and not self._budget.is_spent:
                options.setdefault("factory", connection_class)
            return connect(*args, **options)

        return connect_measured

    def __enter__(self) -> None:
        starts = self._starts[threading.get_ident()]
        starts.append(0 if starts else count_written_bytes(only_this_thread=True))

    def __exit__(self, *_details: object) -> None:
        starts = self._starts[threading.get_ident()]
        start = starts.pop()
        if not starts:
            self._budget.spend(_MEASUREMENT_S)
            size_bytes = count_written_bytes(only_this_thread=True) - start
            self._known_bytes += size_bytes

    def _add(self, inode: int, size_bytes: int) -> None:
        self._known_bytes += size_bytes
        self.by_inode[inode] += size_bytes

    def _add_command(self, command: subprocess.Popen[Any], *_descriptors: int) -> None:
        self._commands[command.pid] = command
        for stream in _list_outputs(command):
            if hasattr(stream, "raw"):
                self._watch_output(stream.raw, command.pid)

    def _watch_unbuffered(self, command: subprocess.Popen[Any], *_args: object, **_options: object) -> None:
        """Watch unbuffered pipes only once ``communicate`` reads them. A call may read one byte at a time."""
        for stream in _list_outputs(command):
            if not (hasattr(stream, "raw") or stream.closed):
                self._watch_output(stream, command.pid)

    def _search_descendants(self) -> set[Status]:
        return set() if self._descendants is None else self._descendants.search()

    def _count_collected(self, communicate: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap the part of ``Popen.communicate`` that reads from descriptors, and so bypasses the streams."""

        @functools.wraps(communicate)
        def count(command: Any, *args: Any, **options: Any) -> Any:
            earlier_bytes = _measure_collected(command)
            try:
                return communicate(command, *args, **options)
            except BaseException as exc:
                hide_frame(exc)
                raise
            finally:
                size_bytes = _measure_collected(command) - earlier_bytes
                self._known_bytes += size_bytes

        return count

    def _watch_output(self, raw: Any, pid: int) -> None:
        """Count what is read from a command's pipe."""
        if self._budget.is_spent:
            return
        descriptor = raw.fileno()
        base = type(raw)
        reference = weakref.ref(raw)  # a cycle would delay its closing

        def get_raw() -> Any:
            return reference() or base(descriptor, closefd=False)  # the garbage collector clears it before finalisers

        def count(size_bytes: int, *, is_last: bool) -> None:
            self._known_bytes += size_bytes
            if is_last:
                self._ending.add(pid)

        def read(size: int | None = -1, /) -> bytes:
            data: bytes = base.read(get_raw(), size)
            count(len(data or b""), is_last=size == -1 and os.get_blocking(descriptor))
            return data

        def readinto(buffer: memoryview) -> int | None:
            size_bytes: int | None = base.readinto(get_raw(), buffer)
            count(size_bytes or 0, is_last=size_bytes == 0)
            return size_bytes

        raw.read = read
        raw.readall = read
        raw.readinto = readinto

    def _derive(self, base: Any) -> Any:
        """Return a subclass whose methods are measured, because those of SQLite's classes cannot be replaced."""
        derived: Any = type(base.__name__, (base,), {"__module__": base.__module__, "__slots__": ()})
        for name in vars(base).keys() & _SQLITE_METHODS:
            setattr(derived, name, self._measure(getattr(base, name), self._is_database_write))
            self._budget.on_spent.append(functools.partial(delattr, derived, name))
        execute = base.execute
        measured = derived.execute
        is_cursor = hasattr(base, "connection")

        def execute_quickly(owner: Any, statement: str, values: Any = (), /) -> Any:
            """Skip the measurement, which takes longer than most statements, if SQLite will only use its cache."""
            self._budget.spend(EVENT_S)
            connection = owner.connection if is_cursor else owner
            verb = str(statement).lstrip()[:6].lower()
            if verb == "select" or (verb in ("insert", "update", "delete") and connection.in_transaction):
                return execute(owner, statement, values)
            return measured(owner, statement, values)

        derived.execute = execute_quickly
        return derived

    def _is_database_write(self, _owner: object, statement: object = None, *_args: object) -> bool:
        if isinstance(statement, str):
            self._has_other_database |= bool(_OTHER_DATABASE.search(statement))
        return not self._has_other_database

    def _watch_tls(self, *_args: object, **_options: object) -> None:
        """Count what TLS sends. Plain sockets are not in the kernel's count."""
        kind = getattr(sys.modules.get("ssl"), "SSLSocket", None)
        if kind is not None and not self._has_tls:
            self._has_tls = True
            kind.do_handshake = self._measure(kind.do_handshake)
            kind.send = self._measure(kind.send)

    def _measure(self, method: Callable[..., Any], is_wanted: Callable[..., bool] | None = None) -> Any:
        @functools.wraps(method)
        def measured(*args: Any, **options: Any) -> Any:
            try:
                if self._budget.is_spent or (is_wanted is not None and not is_wanted(*args)):
                    return method(*args, **options)
                with self:
                    return method(*args, **options)
            except BaseException as exc:
                hide_frame(exc)
                raise

        return measured


def _list_outputs(command: subprocess.Popen[Any]) -> list[Any]:
    """Return the binary streams of a command's output pipes."""
    return [getattr(stream, "buffer", stream) for stream in (command.stdout, command.stderr) if stream is not None]


def _measure_collected(command: subprocess.Popen[Any]) -> int:
    outputs = getattr(command, "_fileobj2output", {})
    return sum(len(piece) for pieces in outputs.values() for piece in pieces)


def _writes_no_files(pid: int) -> bool:
    """Return whether a process is a keeper, or the resource tracker that creating a lock can start."""
    module = sys.modules.get("multiprocessing.resource_tracker")
    tracker = getattr(module, "_resource_tracker", None)
    return is_keeper(pid) or pid == getattr(tracker, "_pid", None)
