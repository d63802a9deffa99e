"""The loading of a call's parts, and of the layers that have the program's globals."""

from __future__ import annotations

import contextlib
import functools
import importlib
import io
import multiprocessing
import os
import pickle
import pkgutil
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from types import CodeType, SimpleNamespace
from typing import Any, Final

from swarm.apps.programs.encoding.pickling import MAIN
from swarm.content.dropin_format import pin
from swarm.errors import ConfigurationError

#: A pickle, or the file that has it.
Source = bytes | Path

#: NumPy's own limit.
_MAX_COPIED_BYTES: Final = 1000
#: A worker's process is no child of ``multiprocessing``, so it notes here that it has run a task.
PROCESS: Final = SimpleNamespace(has_run=False)


def is_child() -> bool:
    """Return whether this process runs calls. Its own pools are then standard ones."""
    modules = (multiprocessing, sys.modules.get("multiprocess.process"))
    return bool(PROCESS.has_run) or any(module and module.parent_process() for module in modules)


class _LayerUnpickler(pickle.Unpickler):
    def persistent_load(self, replacement: tuple[object]) -> object:
        return replacement[0]


class LayerReader:
    """The loader of one ``State``'s layers. It is also the file that its unpickler reads.

    Attributes:
        number: That of the state.
        count: The number of layers that have been loaded.
    """

    def __init__(self, number: int) -> None:
        self.number = number
        self.count = 0
        self._file: io.BufferedIOBase = io.BytesIO()
        self._unpickler: Final = _LayerUnpickler(self)

    def read(self, size: int) -> bytes:
        return self._file.read(size)

    def readinto(self, buffer: memoryview) -> int:
        """Without this method, the unpickler would make a second copy of each large value."""
        return self._file.readinto(buffer)

    def readline(self) -> bytes:
        return self._file.readline()

    def load_layer(self, layer: Source, before_step: Callable[[], None] = lambda: None) -> None:
        with _open(layer) as self._file:
            size_bytes = self._file.seek(0, os.SEEK_END)
            self._file.seek(0)
            try:
                while self._file.tell() < size_bytes:
                    before_step()
                    function, args = self._unpickler.load()
                    function(*args)
            except BaseException:
                self.number = -1  # the next task starts again
                raise
        self.count += 1


class CallReader:
    """The loader of a group's calls. As in the standard pools, only a chunk shares objects.

    Args:
        parts: The function, and then the large arguments.
    """

    def __init__(self, parts: Sequence[Source]) -> None:
        self._parts: Final = parts
        self._chunk = -1
        self._loaded: Final[list[_Part]] = []

    def load(self, chunk: int, positions: Sequence[int], data: bytes) -> tuple[Any, ...]:
        """Return a call's function, scope and arguments. A part with a negative position is always loaded again."""
        loaded = self._loaded
        if chunk != self._chunk:
            self._chunk = chunk
            loaded.clear()
        for count, position in enumerate((0, *positions)):
            if position < 0 or count == len(loaded) or loaded[count].source is not self._parts[position]:
                loaded[count:] = [_Part(self._parts[position], loaded[:count])]
        return *loaded[0].value, *_Part(data, loaded).value

    def list_parts(self, count: int) -> list[object]:
        """Return the values of the last call's first parts."""
        return [part.value for part in self._loaded[:count]]

    def copy_parts(self, count: int) -> list[object]:
        """Return those values as they were before any call."""
        reader = CallReader([part.source for part in self._loaded])
        reader.load(0, range(1, count), pickle.dumps(()))
        return reader.list_parts(count)


class _Part:
    """A loaded ``Pickled``."""

    def __init__(self, source: Source, earlier: Sequence[_Part]) -> None:
        self.source: Final = source
        with _open(source) as file:
            self._unpickler: Final = _PartUnpickler(file)
            self._unpickler.earlier = tuple(earlier)
            self.value: Final = self._unpickler.load()

    @functools.cached_property
    def memo(self) -> Any:
        return self._unpickler.memo.copy()


class _PartUnpickler(pickle.Unpickler):
    earlier: Sequence[_Part]

    def find_class(self, module: str, name: str) -> Any:
        found = super().find_class(module, name)
        return functools.partial(_load_array, found) if name == "_frombuffer" and module.startswith("numpy.") else found

    def persistent_load(self, reference: tuple[int, int | None]) -> Any:
        position, index = reference
        return self.earlier[position].value if index is None else self.earlier[position].memo[index]


def _load_array(load: Callable[..., Any], *args: object) -> Any:
    """Load an array. With the protocol of the standard pools, a small one owns its data, and so can be resized."""
    array = load(*args)
    return array.copy(order="K") if array.flags.writeable and array.nbytes <= _MAX_COPIED_BYTES else array


def add_global(name: str, value: object) -> None:
    """Bind a name of the main module, unless this process has its own value."""
    for namespace in list_main_namespaces():
        namespace.setdefault(name, value)


def list_main_namespaces() -> list[dict[str, Any]]:
    """Return the globals of the main module, and those of its functions. After ``spawn``, the first are a copy."""
    namespace = vars(sys.modules[MAIN])
    for value in namespace.values():
        if type(value) is type(add_global) and value.__globals__.get("__name__") == "__mp_main__":
            return [namespace, value.__globals__]
    return [namespace]


@pin
def import_submodule(name: str) -> None:
    with contextlib.suppress(ImportError):  # the code may not really use it
        importlib.import_module(name)


@pin
def set_global(module: str, name: str, value: object) -> None:
    parents, _, attribute = name.rpartition(".")
    owner = pkgutil.resolve_name(f"{module}:{parents}")
    with contextlib.suppress(AttributeError):  # the program cannot have changed a read-only attribute either
        setattr(getattr(owner, "__func__", owner), attribute, value)


@pin
def run_script(code: CodeType) -> None:
    """Run statements of the main module, and keep the globals that it already has."""
    namespace = vars(sys.modules[MAIN])
    namespace.setdefault("__file__", code.co_filename)
    earlier = dict(namespace)
    exec(code, namespace)  # noqa: S102 -- the requester's own
    namespace.update(earlier)


@pin
def check_global(module: str, name: str, kind: str) -> None:
    """Raise ``ConfigurationError`` if a global that comes from an import is plainly not what the program has."""
    found = type(pkgutil.resolve_name(f"{module}:{name}")).__qualname__
    if found != kind:
        raise ConfigurationError(
            f"{module}.{name} is a {kind}, which cannot be pickled, and importing its module gives a {found}",
            hint="create it in the pool's initializer, and not before the pool",
        )


def _open(source: Source) -> io.BufferedIOBase:
    return source.open("rb") if isinstance(source, Path) else io.BytesIO(source)
