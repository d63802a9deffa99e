"""The record of what calls read, write and print on the local swarm, where they use the program's machine directly.

Only what goes through Python is seen, and the files that a call's arguments or its commands name.
"""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import math
import os
import re
import sys
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from swarm.content.layout import find_root
from swarm.dropin.files.arguments import iter_paths
from swarm.dropin.resuming.records import (
    Identity,
    Observation,
    Opened,
    Record,
    TaskKey,
    Witnessed,
    append_record,
    identify,
    observe,
)
from swarm.functions.wrappers import Wrapper, find_caller, get_package, replace_everywhere, watch_method

__all__: list[str] = []

_MAX_OUTPUT_BYTES: Final = 16_000_000
#: The versions of Python and its packages are compared instead.
_LIBRARY_NAMES: Final = ("/site-packages", "/dist-packages", os.path.dirname(os.__file__), "<frozen")
_VOLATILE: Final = ("/dev/null", "/dev/shm/sem.", "/dev/std", "/proc/", "/sys/")  # noqa: S108 -- it is only compared
#: A word of a shell's command, and the operator that redirects output to it.
_WORD: Final = re.compile(r"""(?:(>>?) *)?('[^']+'|"[^"]+"|[^\s'"=<>|;&()]+)""")
_SCRIPT_SUFFIXES: Final = (".jl", ".js", ".m", ".pl", ".py", ".r", ".sh")
_EVENTS: Final = frozenset({"os.system", "subprocess.Popen"}).union(
    {"open", "os.listdir", "os.mkdir", "os.remove", "os.rename", "os.scandir", "sqlite3.connect", "tempfile.mkdtemp"}
)


class Witness:
    """The observer of this process. What it has read once may be cached, so that counts for all later calls."""

    def __init__(self, journal: bytes, started_ns: int) -> None:
        self._journal: Final = journal
        self._started_ns: Final = started_ns
        self._task: TaskKey | None = None
        self._index: int | None = None
        self._seen: Final[dict[tuple[str, bytes], Identity]] = {}
        self._read: list[Observation] = []
        self._written: set[bytes] = set()
        self._output: dict[int, list[tuple[str, Any]]] = {}
        self._output_bytes = 0
        #: The directories that the current call has made for itself.
        self._temporary: list[str] = []
        #: The paths that the current call's commands or listings may name.
        self._named: list[str] = []
        sys.addaudithook(self._audit)
        watch_method(type(os.environ), "__getitem__", self._note_variable)
        replace_everywhere([Wrapper(os.stat, self._note_status, self._note_status)])
        for name in ("stdout", "stderr"):
            with contextlib.suppress(AttributeError):
                stream = getattr(sys, name)
                stream.write = functools.partial(self._write, name, stream.write)

    @contextlib.contextmanager
    def watch_task(self, task: TaskKey) -> Iterator[None]:
        self._task = task
        try:
            yield
        finally:
            written = {path: identify(path, math.inf) for path in list(self._written)}
            output = self._output if self._output_bytes <= _MAX_OUTPUT_BYTES else None
            if self._save(Witnessed(task, self._read, written, output)):
                self._read = []
            self._written = set()
            self._output = {}
            self._output_bytes = 0

    @contextlib.contextmanager
    def watch_call(self, index: int, arguments: object) -> Iterator[None]:
        self._index = index
        self._temporary = []
        self._named = []
        try:
            yield
        finally:
            self._index = None
            for path in filter(os.path.isfile, (*iter_paths(arguments), *self._named)):
                self._note_path("file", path)

    def _write(self, name: str, write: Callable[[str], int], text: str) -> int:
        count = write(text)
        if self._index is not None:
            self._output_bytes += len(text)
            if self._output_bytes <= _MAX_OUTPUT_BYTES:
                pieces = self._output.setdefault(self._index, [])
                if not pieces or pieces[-1][0] != name:  # print() writes each word and space separately
                    pieces.append((name, bytearray()))
                pieces[-1][1].extend(text.encode(errors="surrogatepass"))
        return count

    def _audit(self, event: str, args: tuple[Any, ...]) -> None:
        if event not in _EVENTS or self._index is None:
            return
        package = get_package(sys._getframe(1))
        if package == "swarm":
            return
        with contextlib.suppress(OSError, TypeError, ValueError):  # it is a descriptor, or the call itself will fail
            if "importlib" not in package or event == "open":
                self._note_event(event, args)
            if event == "os.scandir" and _matters(sys._getframe(1).f_code.co_filename):  # DirEntry.stat() is not seen
                directory = os.path.abspath(os.fsdecode(args[0] or os.curdir))
                self._named += (os.path.join(directory, name) for name in os.listdir(directory))

    def _note_event(self, event: str, args: tuple[Any, ...]) -> None:
        if event == "tempfile.mkdtemp":
            self._temporary.append(os.path.abspath(os.fsdecode(args[0])))
        elif event == "subprocess.Popen":
            self._note_command(args[1], os.fsdecode(args[2] or ""))
        elif event == "os.system":
            self._note_command(args, "")
        elif event in ("os.listdir", "os.scandir"):
            self._note_path("directory", args[0] or os.curdir)
        elif event == "open" and not args[2] & os.O_ACCMODE:
            self._note_path("file", args[0])
        elif event == "sqlite3.connect":
            path = os.fsdecode(args[0]).removeprefix("file:").partition("?")[0]
            self._note_path("file", path)  # later calls may use the same connection
            self._note_write(path, is_appended=False)
        elif event == "open":
            self._note_write(args[0], is_appended=bool(args[2] & os.O_APPEND))
        elif args[-1] in (None, -1):  # otherwise, the path is relative to a descriptor
            for file in args[: 2 if event == "os.rename" else 1]:
                self._note_write(file, is_appended=False)

    def _note_command(self, command: Iterable[Any], directory: str) -> None:
        """Note the files that a command names. Any but its scripts may be outputs, which are checked after the call."""
        for argument in map(os.fsdecode, command):
            for redirection, word in (("", argument), *_WORD.findall(argument)):
                path = os.path.abspath(os.path.join(directory, word.strip("'\"")))
                if redirection:
                    self._note_write(path, is_appended=redirection == ">>")
                elif path.lower().endswith(_SCRIPT_SUFFIXES) and os.path.isfile(path):
                    self._note_path("file", path)
                else:
                    self._named.append(path)

    def _note_write(self, file: Any, *, is_appended: bool) -> None:
        path = os.fsencode(os.path.realpath(file))
        if path not in self._written and b"__pycache__" not in path and _matters(os.fsdecode(path)):
            self._written.add(path)
            if self._task is not None:
                self._save(Opened(self._task, path, is_appended))

    def _note_path(self, kind: str, file: Any) -> None:
        path = os.path.abspath(os.fsdecode(file))
        if path.endswith(".pyc") and "/__pycache__/" in path:
            path = importlib.util.source_from_cache(path)
        if _matters(path) and not find_root(path, self._temporary):
            self._note(kind, os.fsencode(path))

    def _note_status(self, _outcome: object, path: Any, **_options: object) -> None:
        if self._is_called_by_program():
            self._note_path("file", path)

    def _note_variable(self, _variables: object, key: str | bytes) -> None:
        if isinstance(key, str) and self._is_called_by_program():  # observe() uses bytes
            self._note("variable", os.fsencode(key))

    def _is_called_by_program(self) -> bool:
        frame = None if self._index is None else find_caller()
        return frame is not None and _matters(frame.f_code.co_filename) and get_package(frame) != "swarm"

    def _note(self, kind: str, name: bytes) -> None:
        identity = observe(kind, name, math.inf)
        if self._seen.get((kind, name)) != identity:
            self._seen[kind, name] = identity
            if identity.changed_ns >= self._started_ns:
                identity = observe(kind, name, 0)
            self._read.append(Observation(kind, name, identity))

    def _save(self, record: Record) -> bool:
        try:
            with open(os.open(self._journal, os.O_WRONLY | os.O_APPEND), "ab") as file:
                append_record(file.fileno(), record)
        except OSError:  # a task without its record is not reused
            return False
        return True


@functools.cache
def get_witness(journal: bytes, started_ns: int) -> Witness:
    return Witness(journal, started_ns)


def run_witnessed(journal: bytes, started_ns: int, initializer: Callable[..., object], *args: object) -> None:
    with get_witness(journal, started_ns).watch_call(0, args):
        initializer(*args)


def _matters(path: str) -> bool:
    return not path.startswith(_VOLATILE) and not any(name in path for name in _LIBRARY_NAMES)
