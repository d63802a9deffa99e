"""The function that a worker's child runs for each call of a drop-in, and the steps of which a layer consists."""

from __future__ import annotations

import builtins
import contextlib
import functools
import importlib
import io
import logging
import multiprocessing
import os
import pickle
import pkgutil
import random
import sys
import warnings
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from types import CodeType, ModuleType, SimpleNamespace
from typing import Any, BinaryIO, Final

from swarm.dropin.errors import attach_copy
from swarm.dropin.logs import forward_logging
from swarm.dropin.pickling import MAIN, dumps
from swarm.dropin.results import pack_result
from swarm.dropin.settings import apply_settings, apply_warning_filters
from swarm.errors import ConfigurationError

__all__: list[str] = []

#: A pickle, or the file that has it.
Source = bytes | Path


class _Loader:
    """The layers of one ``State`` that this process has loaded. It is also the file that its unpickler reads."""

    def __init__(self, number: int) -> None:
        self.number: Final = number
        self.settings: Mapping[str, Any] = {}
        self._count = 0
        self._filters: list[Any] = []
        self._file: BinaryIO = io.BytesIO()
        self._unpickler: Final = pickle.Unpickler(self)  # noqa: S301 -- this process runs the requester's code anyway

    def read(self, size: int) -> bytes:
        return self._file.read(size)

    def readline(self) -> bytes:
        return self._file.readline()

    def load(self, layers: Sequence[Source], call: Source) -> Any:
        """Load the new layers, and then a call. What the modules print on import has been printed by the program."""
        if len(layers) <= self._count:
            return _load_pickle(call)
        added = [rule for rule in warnings.filters if self._count and rule not in self._filters]
        with _hide_output():
            for layer in layers[self._count :]:
                self._load_layer(layer)
            loaded = _load_pickle(call)
        self._filters = apply_warning_filters(self.settings, added)
        if "logging" in self.settings:
            forward_logging(self.settings["logging"])
        return loaded

    def _load_layer(self, layer: Source) -> None:
        with _open(layer) as self._file:
            size_bytes = self._file.seek(0, os.SEEK_END)
            self._file.seek(0)
            try:
                while self._file.tell() < size_bytes:
                    function, args = self._unpickler.load()
                    function(*args)
            except BaseException:
                _process.loader = _Loader(-1)  # the next call starts again
                raise
        self._count += 1


_process: Final = SimpleNamespace(loader=_Loader(-1), has_run=False)


def run(call: Source, state: int, layers: Sequence[Source], own_modules: Sequence[str] | None, may_pickle: bool) -> Any:
    """Run a pickled call, and return its packed result.

    Args:
        call: The function, its arguments and its keyword arguments.
        state: The number of the ``State`` to which the layers belong.
        layers: The program's globals. A fork of the program needs none.
        own_modules: The modules whose classes the result may have, or None to discard the result.
        may_pickle: The caller unpickles results.
    """
    _process.has_run = True
    if _process.loader.number != state:
        _process.loader = _Loader(state)
    function, args, kwargs = _process.loader.load(layers, call)
    pack = functools.partial(pack_result, own_modules=own_modules or (), may_pickle=may_pickle, dumps=dumps)
    try:
        value = function(*args, **kwargs)
    except BaseException as exc:
        attach_copy(exc, pack)
        raise
    return None if own_modules is None else pack(value)


def is_child() -> bool:
    """Return whether this process runs calls. Its own pools then stay on its machine."""
    return bool(_process.has_run) or multiprocessing.parent_process() is not None


def begin(settings: Mapping[str, Any]) -> None:
    """Make this process resemble a fork of the program."""
    _prepare_process()
    _process.loader.settings = settings
    apply_settings(settings)


@functools.cache
def _prepare_process() -> None:
    sys.modules[MAIN] = ModuleType(MAIN)
    vars(sys.modules[MAIN])["__builtins__"] = builtins
    multiprocessing.set_start_method("fork", force=True)  # no other kind of process would have the main module
    process: Any = multiprocessing.current_process()
    process._identity = (random.randrange(1, 1_000_000),)  # noqa: S311 -- it only has to differ between machines
    process.name = f"SwarmWorker-{process._identity[0]}"


def import_submodule(name: str) -> None:
    with contextlib.suppress(ImportError):  # the code may not really use it
        importlib.import_module(name)


def set_global(module: str, name: str, value: object) -> None:
    parents, _, attribute = name.rpartition(".")
    owner = pkgutil.resolve_name(f"{module}:{parents}")
    with contextlib.suppress(AttributeError):  # the program cannot have changed a read-only attribute either
        setattr(getattr(owner, "__func__", owner), attribute, value)


def run_script(code: CodeType) -> None:
    """Run statements of the main module, and keep the globals that it already has."""
    namespace = vars(sys.modules[MAIN])
    namespace.setdefault("__file__", code.co_filename)
    earlier = dict(namespace)
    exec(code, namespace)  # noqa: S102 -- the requester's own
    namespace.update(earlier)


def check_global(module: str, name: str, kind: str) -> None:
    """Raise ``ConfigurationError`` if a global that comes from an import is plainly not what the program has."""
    found = type(pkgutil.resolve_name(f"{module}:{name}")).__qualname__
    if found != kind:
        raise ConfigurationError(
            f"{module}.{name} is a {kind}, which cannot be pickled, and importing its module gives a {found}",
            hint="create it in the pool's initializer, and not before the pool",
        )


def _open(source: Source) -> BinaryIO:
    return source.open("rb") if isinstance(source, Path) else io.BytesIO(source)


def _load_pickle(source: Source) -> Any:
    with _open(source) as file:
        return pickle.load(file)  # noqa: S301 -- this process runs the requester's code anyway


@contextlib.contextmanager
def _hide_output() -> Iterator[None]:
    with contextlib.ExitStack() as restore, open(os.devnull, "wb") as null:
        restore.callback(logging.disable, logging.root.manager.disable)
        logging.disable()
        for descriptor, stream in ((1, sys.stdout), (2, sys.stderr)):
            stream.flush()
            copy = os.dup(descriptor)
            restore.callback(os.close, copy)
            restore.callback(os.dup2, copy, descriptor)
            restore.callback(stream.flush)
            os.dup2(null.fileno(), descriptor)
        yield
