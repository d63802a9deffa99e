"""The record of what calls read, write and print on the program's own machine.

Only what goes through Python is seen, and the files that a call's arguments or its commands name.
"""

from __future__ import annotations

import contextlib
import copyreg
import functools
import importlib.util
import io
import math
import os
import posix
import stat
import subprocess
import sys
from collections.abc import Callable, Iterator
from time import monotonic
from types import BuiltinFunctionType, FrameType
from typing import Any, Final

from swarm.content.layout import find_root
from swarm.dropin.files.arguments import iter_paths
from swarm.dropin.guest.bindings import FUNCTIONS, find_bindings, is_library
from swarm.dropin.guest.reads import Reads
from swarm.dropin.resuming.records import (
    ABSENT,
    Begun,
    Identity,
    Observation,
    Opened,
    Record,
    Returned,
    TaskKey,
    Witnessed,
    append_record,
    identify,
    observe,
)
from swarm.functions.file_events import FILE_EVENTS, Operation, decode_event, decode_flags, find_database
from swarm.functions.wrappers import SCRIPT_SUFFIXES, SHELL_WORD, Announcer, declare_support, find_caller, watch_method

__all__: list[str] = []

#: The index of calls that are never reused. What they read still counts for later ones.
UNRECORDED: Final = -1
#: Without ``--resume``, recording may take this long, and this share of the time in calls.
_FREE_S: Final = 0.1
_MAX_TIME_SHARE: Final = 0.03
#: With less time left than this, a process no longer tells its calls' inputs apart.
_DIVIDING_S: Final = 0.05
#: Estimates for the work that is too short to measure, or that must be judged in advance.
_EVENT_S: Final = 1.5e-6
_WRITE_S: Final = 0.4e-6
_DIGESTED_BYTES_PER_S: Final = 300_000_000
_MAX_OUTPUT_BYTES: Final = 16_000_000
#: Printed text is joined when it has about this size. Each piece also has a header.
_BATCH_BYTES: Final = 100_000
_PIECE_BYTES: Final = 50
_MAX_DISK_SHARE: Final = 0.1
_DISK_CHECK_BYTES: Final = 1_000_000
_VOLATILE: Final = ("/dev/null", "/dev/shm/sem.", "/dev/std", "/proc/", "/sys/")  # noqa: S108 -- it is only compared
#: These modules call the pool's function, which may itself be one that is wrapped.
_RUNNERS: Final = ("swarm.dropin.guest.own", "swarm.dropin.guest.runner")
#: The functions that can append to a file. They stay wrapped when recording stops.
_APPENDERS: Final = ("open", "system")
_OPEN: Final = FUNCTIONS[0]
#: The kind of event for each operation. All others are writes.
_KINDS: Final = {
    Operation.READ: "file",
    Operation.APPEND: "append",
    Operation.CONNECT: "database",
    Operation.LIST: "listing",
    Operation.SCAN: "scan",
}


class Witness:
    """The observer of this process.

    Args:
        journal: The path of the journal.
        started_ns: The start of the run.
        is_resumed: Record everything, however long that takes.
        is_remote: The calls run in place on another machine, whose worker relays their output.

    Attributes:
        has_appended: A call has opened a file for appending.
        is_recording: If false, recording took too long. Only appends are noted, and no further task can be reused.
    """

    def __init__(self, journal: bytes, started_ns: int, is_resumed: bool = False, *, is_remote: bool = False) -> None:
        self._is_remote: Final = is_remote
        self.has_appended = False
        self.is_recording = True
        self._journal: Final = _JournalWriter(journal)
        self._started_ns: Final = started_ns
        #: The time that recording may still take, without the share of the calls since ``_credited_at``.
        self._left_s = math.inf if is_resumed else _FREE_S
        self._credited_at = 0.0
        self._task: TaskKey | None = None
        self._index: int | None = None
        #: The events of the current task, with their arguments as they were given. Each is examined once.
        self._noted: Final[set[tuple[str, Any]]] = set()
        self._real_directories: Final[dict[str, str]] = {}
        #: Those of them that are reads of the current call.
        self._noted_reads: Final[list[tuple[str, Any]]] = []
        self._seen: Final[dict[tuple[str, bytes], Observation]] = {}
        self._reads: Final = Reads()
        #: The files that have been written since the last record, and the task that has announced each.
        self._written: dict[bytes, TaskKey | None] = {}
        self._output: dict[int, list[tuple[str, Any]]] = {}
        self._output_bytes = 0
        #: The latest pieces of text, which all went to ``_stream``.
        self._texts: Final[list[str]] = []
        self._stream = "stdout"
        self._batch_bytes = 0
        #: The directories that the current call has made for itself.
        self._temporary: list[str] = []
        #: The paths that the current call's commands or listings may name.
        self._named: list[str] = []
        self._restorers: Final[list[Callable[[], object]]] = []
        self._is_auditing = False
        is_blind = is_remote and open is not _OPEN  # the worker's observer has replaced the functions since
        self._wrap_functions()
        self._wrap_methods()
        if is_blind:
            self._start_auditing()

    def start_task(self, task: TaskKey) -> None:
        self._task = task
        self._forget_events()
        if self._is_remote:
            self._journal.append(Begun(task))

    def end_task(self, values: bytes | None = None) -> None:
        """Save the task's record, and the pickle of its values unless the disk is too full for that."""
        started_at = monotonic()
        task = self._task
        if task is None:
            return
        self._task = None
        written = {path: identify(path, math.inf) for path in list(self._written)}
        is_complete = self.is_recording and self._output_bytes <= _MAX_OUTPUT_BYTES
        output = self._output if is_complete else None
        records: list[Record] = [
            Witnessed(task, self._reads.lasting, written, output, not self.is_recording, self._reads.own)
        ]
        if values is not None and is_complete and self._journal.has_room(len(values)):
            records.insert(0, Returned(task, values))
        if self._journal.append(*records):
            self._reads.lasting = []
        self._reads.own = {}
        self._written = {}
        self._output = {}
        self._output_bytes = 0
        self._spend(monotonic() - started_at)

    def start_call(self, index: int) -> None:
        if self._task is None:
            self._forget_events()
        self._credited_at = monotonic()
        self._index = index

    def end_call(self, arguments: object) -> None:
        if not self.is_recording:
            self._index = None
            return
        ended_at = monotonic()
        self._left_s += (ended_at - self._credited_at) * _MAX_TIME_SHARE
        self._credited_at = ended_at
        if self._texts:
            self._collect_output()
        index = self._index
        self._index = None
        named = self._named
        self._named = []
        if arguments:
            named += iter_paths(arguments)
        for path in named:
            if self.is_recording and identify(os.fsencode(path), math.inf).size_bytes >= 0:
                self._note_path("file", path)
            ended_at = self._spend_since(ended_at)
        if self._left_s < _DIVIDING_S:
            self._reads.stop_dividing()
        if self._task is not None and index is not None and self._reads.end_call(index, arguments):
            self._noted.difference_update(self._noted_reads)
        self._noted_reads.clear()
        if self._temporary:
            self._temporary = []
            self._forget_events()
        self._spend_since(ended_at)

    @contextlib.contextmanager
    def watch_task(self, task: TaskKey) -> Iterator[None]:
        self.start_task(task)
        try:
            yield
        finally:
            self.end_task()

    @contextlib.contextmanager
    def watch_call(self, index: int, arguments: object) -> Iterator[None]:
        self.start_call(index)
        try:
            yield
        finally:
            self.end_call(arguments)

    def _spend(self, seconds: float) -> None:
        self._left_s -= seconds
        if self._left_s < 0 and self.is_recording and self._count_left_s() < 0:
            self.is_recording = False
            for restore in self._restorers:
                restore()

    def _spend_since(self, started_at: float) -> float:
        now = monotonic()
        self._spend(now - started_at)
        return now

    def _count_left_s(self) -> float:
        if self._index is not None:
            now = monotonic()
            self._left_s += (now - self._credited_at) * _MAX_TIME_SHARE
            self._credited_at = now
        return self._left_s

    def _wrap_functions(self) -> None:
        callbacks: dict[str, Callable[..., None]] = {
            "open": self._on_os_open,
            "listdir": lambda path=None: self._on_event("listing", os.fspath(path or os.curdir)),
            "scandir": lambda path=None: self._on_event("scan", os.fspath(path or os.curdir)),
            "system": lambda command: self._on_command(None, command),
            "connect": lambda database, *_, **__: self._on_event("database", os.fspath(database)),
            **dict.fromkeys(("stat", "lstat", "access"), self._on_status),
            **dict.fromkeys(("mkdir", "remove", "unlink"), self._on_change),
            **dict.fromkeys(("rename", "replace"), self._on_rename),
            **dict.fromkeys(("chdir", "fchdir"), self._forget_events),
        }
        wrappers: dict[Any, Any] = {one: Announcer(one, callbacks[one.__name__]) for one in FUNCTIONS}
        wrappers[_OPEN] = Announcer(_OPEN, self._on_open)  # os.open has the same name
        bindings, has_others = find_bindings()
        for namespace, name, function in bindings:
            # The import system and identify() test many paths. A path in a call's arguments is noted anyway.
            if namespace.get(name) is function and (namespace.get("__name__"), name) != ("posix", "stat"):
                wrapper = namespace[name] = wrappers[function]
                if wrapper.__name__ not in _APPENDERS:
                    self._restorers.append(functools.partial(_restore, namespace, name, wrapper))
        declare_support(wrappers.values())
        # Otherwise, pickle refuses an original function, because its name leads to the wrapper.
        copyreg.pickle(BuiltinFunctionType, lambda function: wrappers.get(function, function).__reduce__())
        if has_others:
            self._start_auditing()
        elif "FileIO" in vars(io):
            self._watch_file_class()

    def _wrap_methods(self) -> None:
        variables = type(os.environ)
        self._restorers.append(functools.partial(setattr, variables, "__getitem__", variables.__getitem__))
        watch_method(variables, "__getitem__", self._on_variable)
        watch_method(subprocess.Popen, "__init__", self._on_command)
        for name in () if self._is_remote else ("stdout", "stderr"):
            with contextlib.suppress(AttributeError):
                stream = getattr(sys, name)
                write = stream.write
                stream.write = self._wrap_write(name, write)
                self._restorers.append(functools.partial(setattr, stream, "write", write))

    def _watch_file_class(self) -> None:
        """Notice when the program looks up ``io.FileIO``. A wrapper around a class would break ``isinstance``."""
        file_class = vars(io).pop("FileIO")
        get_other = vars(io).get("__getattr__", functools.partial(object.__getattribute__, io))

        def get_attribute(name: str) -> Any:
            if name != "FileIO":
                return get_other(name)
            if _is_program(sys._getframe(1)):
                self._start_auditing()
            return file_class

        vars(io)["__getattr__"] = get_attribute

    def _start_auditing(self) -> None:
        """Observe the functions that cannot be wrapped. This is a last resort, because a hook slows down ``id()``."""

        def audit(event: str, args: tuple[Any, ...]) -> None:  # a bound method would cost three times as much
            if (event in FILE_EVENTS or event == "os.system") and self._index is not None:
                with contextlib.suppress(OSError, TypeError, ValueError):  # the function will fail
                    self._on_audit(event, args)

        if self.is_recording and not self._is_auditing:
            self._is_auditing = True
            sys.addaudithook(audit)

    def _on_audit(self, event: str, args: tuple[Any, ...]) -> None:
        if event == "os.system":
            self._on_command(None, args[0])
        elif event == "os.chdir":
            self._forget_events()
        else:
            operations = {path: operation for operation, path in decode_event(event, args)}  # an update is a write
            for path, operation in operations.items():
                self._on_event(_KINDS.get(operation, "write"), path)

    def _on_open(self, file: Any, mode: str = "r", *_args: object, **_options: object) -> None:
        if "a" in mode:
            self._on_event("append", os.fspath(file))
        elif self.is_recording:
            self._on_event("file" if "r" in mode and "+" not in mode else "write", os.fspath(file))

    def _on_os_open(self, path: Any, flags: int, *_args: object, dir_fd: int | None = None, **_options: object) -> None:
        if dir_fd is None:
            *_, operation = decode_flags(flags)
            self._on_event(_KINDS.get(operation, "write"), os.fspath(path))

    def _on_status(self, path: Any, *_args: object, dir_fd: int | None = None, **_options: object) -> None:
        if dir_fd is None:
            self._on_event("file", os.fspath(path), is_test=True)

    def _on_change(self, path: Any, *_args: object, dir_fd: int | None = None, **_options: object) -> None:
        if dir_fd is None:
            self._on_event("write", os.fspath(path))

    def _on_rename(self, src: Any, dst: Any, *, src_dir_fd: int | None = None, dst_dir_fd: int | None = None) -> None:
        self._on_change(src, dir_fd=src_dir_fd)
        self._on_change(dst, dir_fd=dst_dir_fd)

    def _on_variable(self, _variables: object, key: str | bytes) -> None:
        if isinstance(key, str):  # observe() uses bytes
            self._on_event("variable", key, is_test=True)

    def _on_command(self, _process: object, args: Any, *_args: object, cwd: Any = None, **_options: object) -> None:
        """Note the files that a command names. Any but its scripts may be outputs, which are checked after the call."""
        if self._index is None:
            return
        for argument in map(os.fsdecode, args if isinstance(args, list | tuple) else [args]):
            for redirection, word in (("", argument), *SHELL_WORD.findall(argument)):
                path = os.path.abspath(os.path.join(os.fsdecode(cwd or ""), word.strip("'\"")))
                if redirection:
                    self._on_event("append" if redirection == ">>" else "write", path)
                elif path.lower().endswith(SCRIPT_SUFFIXES) and os.path.isfile(path):
                    self._on_event("file", path)
                elif self.is_recording:
                    self._named.append(path)

    def _on_event(self, kind: str, name: str | bytes, *, is_test: bool = False) -> None:
        """Note an event that is new to this task. Libraries' own tests of paths and variables are left out."""
        if self._index is None:
            return
        if (kind, name) in self._noted:
            self._left_s -= _EVENT_S
            if self._left_s < 0:
                self._spend(0)
        elif self.is_recording or kind == "append":
            started_at = monotonic()
            caller = find_caller() if is_test else _find_direct_caller()
            is_wanted = _is_program if is_test else functools.partial(_is_relevant, kind)
            if caller is not None and is_wanted(caller) and self._note_event(kind, os.fsdecode(name), caller):
                self._noted.add((kind, name))
                if kind in ("file", "database", "scan"):
                    self._noted_reads.append((kind, name))
            self._spend(monotonic() - started_at + _EVENT_S)

    def _forget_events(self, *_args: object, **_options: object) -> None:
        self._noted.clear()
        self._real_directories.clear()

    def _note_event(self, kind: str, name: str, caller: FrameType) -> bool:
        """Note an event, and return whether this task may skip its repetitions."""
        if kind == "file":
            return self._note_path(kind, name) is not ABSENT  # it may appear, and be gone again before the next run
        if kind == "variable":
            self._note(kind, os.fsencode(name))
        elif kind in ("listing", "scan"):
            self._note_path("directory", name)
            if kind == "listing" or not _is_program(caller):
                return False
            # DirEntry.stat() is not seen.
            self._named += (os.path.abspath(os.path.join(name, entry)) for entry in os.listdir(name))
        elif kind == "database":
            if path := find_database(name):
                self._note_path("file", path)  # later calls may use the same connection
                self._note_write(path, is_appended=False)
        else:
            if caller.f_code.co_name == "mkdtemp":
                self._temporary.append(os.path.abspath(name))
            self._note_write(name, is_appended=kind == "append")
        return True

    def _note_write(self, file: str, *, is_appended: bool) -> None:
        if self._task is None and not is_appended and self._index == UNRECORDED:
            return
        real = self._resolve(file)
        path = os.fsencode(real)
        if self._written.get(path, ()) != self._task and "__pycache__" not in real and _matters(real):
            self._written[path] = self._task
            self.has_appended |= is_appended
            if self._task is not None:
                self._journal.append(Opened(self._task, path, is_appended))

    def _resolve(self, path: str) -> str:
        """Return the same as ``os.path.realpath``, but examine each directory only once."""
        directory, separator, name = path.rpartition("/")
        if name in ("", os.curdir, os.pardir) or _is_link(path):
            return os.path.realpath(path)
        directory += separator
        real = self._real_directories.get(directory)
        if real is None:
            real = self._real_directories[directory] = os.path.realpath(directory).rstrip("/")
        return f"{real}/{name}"

    def _note_path(self, kind: str, file: str) -> Identity | None:
        path = os.path.abspath(file)
        if not _matters(path) or find_root(path, self._temporary):
            return None
        if path.endswith(".pyc") and "/__pycache__/" in path:
            path = importlib.util.source_from_cache(path)
        return self._note(kind, os.fsencode(path))

    def _note(self, kind: str, name: bytes) -> Identity:
        identity = observe(kind, name, math.inf)
        observation = self._seen.get((kind, name))
        if observation is None or not _is_same(observation.identity, identity):
            # Without a digest, a file counts as changed when the resumed program writes it again.
            is_affordable = identity.size_bytes < self._count_left_s() / 2 * _DIGESTED_BYTES_PER_S
            if identity.changed_ns >= self._started_ns and is_affordable:
                identity = observe(kind, name, 0)
            observation = self._seen[kind, name] = Observation(kind, name, identity)
        self._reads.add(observation, is_lasting=self._task is None or kind == "variable")
        return identity

    def _wrap_write(self, stream: str, write: Callable[[str], int]) -> Callable[[str], int]:
        texts = self._texts

        def write_and_record(text: str) -> int:
            count = write(text)
            if self._index is not None and self._task is not None and self.is_recording:
                if self._stream is not stream or self._batch_bytes > _BATCH_BYTES:
                    self._collect_output()
                    self._stream = stream
                texts.append(text)
                self._batch_bytes += len(text) + _PIECE_BYTES
            return count

        return write_and_record

    def _collect_output(self) -> None:
        texts = self._texts[:]
        del self._texts[: len(texts)]  # another thread may be printing
        self._batch_bytes = 0
        data = "".join(texts).encode(errors="surrogatepass")
        self._output_bytes += len(data)
        if data and self._index is not None and self._output_bytes <= _MAX_OUTPUT_BYTES:
            pieces = self._output.setdefault(self._index, [])
            if not pieces or pieces[-1][0] != self._stream:
                pieces.append((self._stream, bytearray()))
            pieces[-1][1].extend(data)
        self._spend(len(texts) * _WRITE_S + _EVENT_S)


class _JournalWriter:
    """A process's connection to the program's journal."""

    def __init__(self, path: bytes) -> None:
        self._path: Final = path
        self._descriptor = -1
        self._status: os.stat_result | None = None
        self._unchecked_bytes = _DISK_CHECK_BYTES

    def has_room(self, size_bytes: int) -> bool:
        """Return whether the journal can grow without taking too much of the disk's free space."""
        self._unchecked_bytes += size_bytes
        if self._unchecked_bytes < _DISK_CHECK_BYTES:
            return True
        with contextlib.suppress(OSError):
            disk = os.statvfs(self._path)
            if os.path.getsize(self._path) + size_bytes < disk.f_bavail * disk.f_frsize * _MAX_DISK_SHARE:
                self._unchecked_bytes = 0
                return True
        return False

    def append(self, *records: Record | Begun) -> bool:
        try:
            if not self._is_open():
                self._descriptor = os.open(self._path, os.O_WRONLY | os.O_APPEND)
                self._status = os.fstat(self._descriptor)
            append_record(self._descriptor, *records)
        except OSError:  # a task without its record is not reused
            return False
        return True

    def _is_open(self) -> bool:
        """Return whether the descriptor is still the journal's. A call may have closed it, and opened another file."""
        try:
            return self._status is not None and os.path.samestat(self._status, os.fstat(self._descriptor))
        except OSError:
            return False


@functools.cache
def get_witness(journal: bytes, started_ns: int, is_resumed: bool, *, is_remote: bool = False) -> Witness:
    return Witness(journal, started_ns, is_resumed, is_remote=is_remote)


def run_witnessed(witness: tuple[bytes, int, bool], initializer: Callable[..., object], *args: object) -> None:
    with get_witness(*witness).watch_call(0, args):
        initializer(*args)


def _restore(namespace: dict[str, Any], name: str, wrapper: Announcer) -> None:
    if namespace.get(name) is wrapper:
        namespace[name] = wrapper.function


def _find_direct_caller() -> FrameType | None:
    """Return the frame that has called a wrapper."""
    frame: FrameType | None = sys._getframe(2)
    while frame is not None and frame.f_globals.get("__name__") in (__name__, Announcer.__module__):
        if frame.f_code.co_name in ("_note_event", "append"):  # the witness itself has called it
            return None
        frame = frame.f_back
    return frame


def _is_relevant(kind: str, caller: FrameType) -> bool:
    """Return whether an event belongs to the call. Of the import system's events, only the files that it reads do."""
    module = str(caller.f_globals.get("__name__"))
    if module.startswith("swarm."):
        return module in _RUNNERS
    return kind == "file" or "importlib" not in module.partition(".")[0]


def _is_program(caller: FrameType) -> bool:
    module = str(caller.f_globals.get("__name__"))
    if module.startswith("swarm."):
        return module in _RUNNERS
    return _matters(caller.f_code.co_filename)


def _is_same(known: Identity, present: Identity) -> bool:
    """Compare two identities, of which only the first may have a file's digest."""
    return known.has_stamp(present) and present.digest in (None, known.digest)


def _is_link(path: str) -> bool:
    try:
        return stat.S_ISLNK(posix.stat(path, follow_symlinks=False).st_mode)
    except OSError:
        return False


def _matters(path: str) -> bool:
    return not path.startswith(_VOLATILE) and not is_library(path)
