"""The state in which joblib's processes run its batches."""

from __future__ import annotations

import contextlib
import enum
import multiprocessing
import pickle
import sys
from collections.abc import Container, Mapping
from types import ModuleType
from typing import Any, Final

from swarm.dropin.encoding.pickling import MAIN, Pickler, is_definition

__all__: list[str] = []

#: The global with the names of those that the source of the calls changes. Workers of 0.4.0 ignore it.
CHANGED_GLOBALS: Final = "__swarm_changed__"
#: Comparing any other global that is larger would take longer than a short batch does.
_MAX_BYTES: Final = 100_000


class BatchGlobals:
    """The main module's globals and the attributes of its classes, as they are when this is created."""

    def __init__(self) -> None:
        namespace = vars(sys.modules[MAIN])
        changed = namespace.get(CHANGED_GLOBALS, ())
        self._globals: Final = _Values(dict(namespace), changed)
        classes = [value for value in namespace.values() if _is_own_class(value)]
        self._classes: Final = [(kind, _Values(_read_attributes(kind), ())) for kind in classes]

    def restore(self) -> None:
        """Undo the changes of earlier calls. An object that they have not changed keeps its identity."""
        copies: dict[int, tuple[object, object]] = {}
        values = self._globals.renew(copies)
        namespace = vars(sys.modules[MAIN])
        namespace.update(values)
        for name in namespace.keys() - values.keys():
            if not name.startswith("__"):
                del namespace[name]
        for kind, attributes in self._classes:
            for name, value in attributes.renew(copies).items():
                if vars(kind).get(name) is not value:
                    type.__setattr__(kind, name, value)


class _Values:
    """Some named values and their pickles. Those with a name in ``unlimited`` may have any size."""

    def __init__(self, values: dict[str, object], unlimited: Container[str]) -> None:
        self._values: Final = values
        self._limits: Final = {name: sys.maxsize if name in unlimited else _MAX_BYTES for name in values}
        names = [name for name, value in values.items() if not name.startswith("__") and _is_mutable(value)]
        self._pickles: Final = {name: found for name in names if (found := _pickle(values[name], self._limits[name]))}

    def renew(self, copies: dict[int, tuple[object, object]]) -> Mapping[str, object]:
        """Return the values, with new copies of the changed ones. ``copies`` has each of those and its copy, by ID."""
        for name, data in self._pickles.items():
            value = self._values[name]
            if id(value) not in copies and _pickle(value, self._limits[name]) != data:
                with contextlib.suppress(Exception):  # a global that only the script can create stays as it is
                    copies[id(value)] = value, pickle.loads(data)  # noqa: S301 -- this process has made it
            if id(value) in copies:
                self._values[name] = copies[id(value)][1]
        return self._values


def open_scope(scope: Any) -> Any:
    """Return the context in which a worker runs a call. Only joblib's calls have a scope.

    A nested ``Parallel`` decides whether it may start processes by the marks that joblib's own processes have.
    """
    if scope is None:
        return contextlib.nullcontext()
    add_backend_name()
    if getattr(scope, "is_daemon", False):
        multiprocessing.current_process().daemon = True
    elif loky := sys.modules.get("joblib.externals.loky.process_executor"):
        vars(loky)["_CURRENT_DEPTH"] = 1
    return scope()


def add_backend_name() -> None:
    """Let a nested ``Parallel`` name the backend ``swarm``. It stays on this machine."""
    backends = sys.modules["joblib.parallel"].BACKENDS
    backends.setdefault("swarm", backends.get("loky"))


class _LimitedFile:
    def __init__(self, max_bytes: int) -> None:
        self.data: Final = bytearray()
        self._max_bytes: Final = max_bytes

    def write(self, data: Any) -> None:
        if len(self.data) + memoryview(data).nbytes > self._max_bytes:
            raise OverflowError
        self.data.extend(pickle.PickleBuffer(data).raw())


def _is_own_class(value: Any) -> bool:
    return issubclass(type(value), type) and value.__module__ == MAIN and not isinstance(value, enum.EnumType)


def _read_attributes(kind: type) -> dict[str, object]:
    """Return a class's attributes, apart from its methods and from those of Python."""
    return {name: one for name, one in vars(kind).items() if not (name.endswith("__") or hasattr(type(one), "__get__"))}


def _is_mutable(value: object) -> bool:
    return not (is_definition(value) or type(value) in (ModuleType, bool, bytes, float, int, str, type(None)))


def _pickle(value: object, max_bytes: int) -> bytes | None:
    file = _LimitedFile(max_bytes)
    try:
        Pickler(vars(sys.modules[MAIN]), file=file).dump(value)
    except Exception:  # noqa: BLE001 -- a __reduce__ method may raise anything
        return None
    return bytes(file.data)
