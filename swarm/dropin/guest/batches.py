"""The state in which joblib's processes run its batches."""

from __future__ import annotations

import contextlib
import multiprocessing
import pickle
import sys
from types import ModuleType
from typing import Any, Final

from swarm.dropin.encoding.pickling import MAIN, Pickler, is_definition

__all__: list[str] = []

#: Comparing a larger global would take longer than a short batch does.
_MAX_BYTES: Final = 100_000


class BatchGlobals:
    """The main module's globals as they are when this is created. loky sends new copies with each batch."""

    def __init__(self) -> None:
        self._values: Final = dict(vars(sys.modules[MAIN]))
        data = {name: value for name, value in self._values.items() if not name.startswith("__") and _is_mutable(value)}
        self._pickles: Final = {name: found for name, value in data.items() if (found := _pickle(value))}

    def restore(self) -> None:
        """Undo the changes of earlier calls. An object that they have not changed keeps its identity."""
        copies: dict[int, object] = {}
        earlier = dict(self._values)
        for name, data in self._pickles.items():
            value = earlier[name]
            if id(value) not in copies and _pickle(value) != data:
                with contextlib.suppress(Exception):  # a global that only the script can create stays as it is
                    copies[id(value)] = pickle.loads(data)  # noqa: S301 -- this process has made it
            self._values[name] = copies.get(id(value), value)
        namespace = vars(sys.modules[MAIN])
        namespace.update(self._values)
        for name in namespace.keys() - self._values.keys():
            if not name.startswith("__"):
                del namespace[name]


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
    def __init__(self) -> None:
        self.data: Final = bytearray()

    def write(self, data: Any) -> None:
        if len(self.data) + memoryview(data).nbytes > _MAX_BYTES:
            raise OverflowError
        self.data.extend(pickle.PickleBuffer(data).raw())


def _is_mutable(value: object) -> bool:
    return not (is_definition(value) or type(value) in (ModuleType, bool, bytes, float, int, str, type(None)))


def _pickle(value: object) -> bytes | None:
    file = _LimitedFile()
    try:
        Pickler(vars(sys.modules[MAIN]), file=file).dump(value)
    except Exception:  # noqa: BLE001 -- a __reduce__ method may raise anything
        return None
    return bytes(file.data)
