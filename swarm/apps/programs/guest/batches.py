"""The state in which joblib's processes run its batches."""

from __future__ import annotations

import contextlib
import enum
import multiprocessing
import pickle
import sys
from collections.abc import Iterable, Iterator
from types import FunctionType, ModuleType, SimpleNamespace
from typing import Any, Final, NamedTuple

from swarm.apps.programs.encoding.pickling import MAIN, Pickler, is_definition

#: The global with the names of those that the source of the calls changes.
CHANGED_GLOBALS: Final = "__swarm_changed__"
#: Comparing any other global that is larger would take longer than a short batch does.
_MAX_BYTES: Final = 100_000


class _Slot(NamedTuple):
    """An attribute of the main module, or of one of its definitions. Changes beyond ``max_bytes`` are not noticed."""

    owner: Any
    name: str
    max_bytes: int = _MAX_BYTES

    def assign(self, value: object) -> None:
        if not issubclass(type(self.owner), type):
            setattr(self.owner, self.name, value)
        elif vars(self.owner).get(self.name) is not value:
            type.__setattr__(self.owner, self.name, value)


class BatchGlobals:
    """The main module's globals and the state of its classes and functions, as they are when this is created."""

    def __init__(self) -> None:
        self._names: Final = set(vars(sys.modules[MAIN]))
        found = list(_list_slots(sys.modules[MAIN]))
        self._slots: Final = [slot for slot, _ in found]
        self._values: Final = [value for _, value in found]
        #: The pickles of the mutable values, by their indices.
        self._pickles: Final[dict[int, bytes]] = {}
        for index, (slot, value) in enumerate(found):
            if _is_mutable(value) and (data := _pickle(value, slot.max_bytes)):
                self._pickles[index] = data
        self._joint_pickle: Final = _pickle([self._values[index] for index in self._pickles], sys.maxsize) or b""

    def restore(self) -> None:
        """Undo the changes of earlier calls. If they have changed no object, all keep their identity."""
        if changed := [index for index in self._pickles if self._has_changed(index)]:
            self._renew(changed)
        for slot, value in zip(self._slots, self._values, strict=True):
            slot.assign(value)
        namespace = vars(sys.modules[MAIN])
        for name in namespace.keys() - self._names:
            if not name.startswith("__"):
                del namespace[name]

    def _has_changed(self, index: int) -> bool:
        return _pickle(self._values[index], self._slots[index].max_bytes) != self._pickles[index]

    def _renew(self, changed: Iterable[int]) -> None:
        """Copy the values together, because they may share objects. One that only the script can create stays."""
        copies = {}
        try:
            copies = dict(zip(self._pickles, pickle.loads(self._joint_pickle), strict=True))  # noqa: S301 -- its own
        except Exception:  # noqa: BLE001 -- a __setstate__ method may raise anything
            for index in changed:
                with contextlib.suppress(Exception):
                    copies[index] = pickle.loads(self._pickles[index])  # noqa: S301 -- this process has made it
        for index, copy in copies.items():
            self._values[index] = copy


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
    if parallel := sys.modules.get("joblib.parallel"):
        parallel.BACKENDS.setdefault("swarm", parallel.BACKENDS.get("loky"))


def _list_slots(main: ModuleType) -> Iterator[tuple[_Slot, object]]:
    """Yield what loky copies for each batch, with its values."""
    changed = vars(main).get(CHANGED_GLOBALS, ())
    pending = []
    for name, value in vars(main).items():
        if not name.startswith("__"):
            yield _Slot(main, name, sys.maxsize if name in changed else _MAX_BYTES), value
            pending.append(value)
    visited = set()
    for owner in pending:
        if id(owner) not in visited:
            visited.add(id(owner))
            for slot, value in _list_state(owner):
                pending.append(value)
                if not hasattr(type(value), "__get__"):  # such as a method
                    yield slot, value


def _list_state(owner: Any) -> Iterator[tuple[_Slot, object]]:
    """Yield the attributes of one of the script's classes, or the defaults, attributes and closure of a function."""
    if type(owner) is FunctionType and owner.__globals__ is vars(sys.modules[MAIN]):
        for name in ("__defaults__", "__kwdefaults__", "__dict__"):
            if value := getattr(owner, name):
                yield _Slot(owner, name), value
        for cell in owner.__closure__ or ():
            with contextlib.suppress(ValueError):  # it is empty
                yield _Slot(cell, "cell_contents"), cell.cell_contents
    elif issubclass(type(owner), type) and owner.__module__ == MAIN and not isinstance(owner, enum.EnumType):
        for name, value in vars(owner).items():
            if type(value) is FunctionType or not name.endswith("__"):
                yield _Slot(owner, name), value


def _is_mutable(value: object) -> bool:
    return not (is_definition(value) or type(value) in (ModuleType, bool, bytes, float, int, str, type(None)))


def _pickle(value: object, max_bytes: int) -> bytes | None:
    data = bytearray()

    def write(piece: Any) -> None:
        if len(data) + memoryview(piece).nbytes > max_bytes:
            raise OverflowError
        data.extend(pickle.PickleBuffer(piece).raw())

    try:
        Pickler(vars(sys.modules[MAIN]), file=SimpleNamespace(write=write)).dump(value)
    except Exception:  # noqa: BLE001 -- a __reduce__ method may raise anything
        return None
    return bytes(data)
