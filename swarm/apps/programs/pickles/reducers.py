"""The reduction of arguments, which may run the program's code."""

from __future__ import annotations

import copyreg
import functools
import operator
import pickle
import sys
import threading
from multiprocessing.reduction import ForkingPickler
from typing import Any, Final, NamedTuple

from swarm.apps.programs.encoding.pickling import (
    Pickler,
    Reducer,
    list_hooks,
    reduce_for_loky,
    reduce_for_multiprocessing,
)
from swarm.apps.programs.pickles.own_modules import is_own

_REDUCERS: Final[dict[type, Reducer]] = ForkingPickler._extra_reducers  # type: ignore[attr-defined]
#: The positions of the iterators in what ``__reduce__`` returns.
_ITERATORS: Final = (3, 4)

#: The reducers that joblib's pools need for ``repeat_in_loky``.
REPEATERS: Final[dict[type, Reducer]] = {}
_thread: Final = threading.local()


class Reductions:
    """The results of the *hooks* of one chunk's objects, such as ``__getstate__``.

    A standard pool pickles a chunk once, and a hook may count or change something. All of our pickles of a chunk
    therefore share one result for each object.

    Attributes:
        kinds: The classes that have hooks.
        modules: The modules of the hooks that pickles have needed since this was last cleared.
    """

    def __init__(self, *, is_joblib: bool) -> None:
        self.kinds: Final[set[type]] = set()
        self.modules: Final[set[str]] = set()
        self._is_joblib: Final = is_joblib
        #: Each object is kept with its result, so that its ID stays unique.
        self._results: Final[dict[int, tuple[object, Any]]] = {}

    def reduce(self, value: Any) -> Any:
        """Reduce a value as the standard pool would, or return None to pickle it as usual."""
        kind: Any = type(value)
        registered = _REDUCERS.get(kind)
        if self._is_joblib or registered is None or not _is_own(registered):
            registered = None
        modules = _locate_hooks(kind, registered or copyreg.dispatch_table.get(kind))
        if not modules:
            return reduce_for_loky(value) if self._is_joblib else reduce_for_multiprocessing(value)
        self.kinds.add(kind)
        self.modules.update(modules)
        if id(value) not in self._results:
            self._results[id(value)] = value, _convert_items((registered or _reduce)(value), list)
        return self.repeat(value)

    def repeat(self, value: Any) -> Any:
        """Reduce an instance of one of the ``kinds`` for another pickler."""
        if id(value) not in self._results:
            return _reduce(value)
        return _convert_items(self._results[id(value)][1], iter)


class _Selection(NamedTuple):
    """An object that arrives as the first of its ``values``. Pickling it selects the reductions of this thread."""

    reductions: Reductions | None
    values: tuple[object, ...] = (None,)

    def __reduce__(self) -> tuple[object, ...]:
        _thread.reductions = self.reductions
        return operator.getitem, (self.values, 0)


def repeat_in_loky(task: Any, reductions: Reductions | None) -> Any:
    """Return an object that arrives as a task, and for which loky's pickler runs no hook a second time."""
    if reductions is not None:
        REPEATERS.update(dict.fromkeys(reductions.kinds, _repeat))
    if not REPEATERS:
        return task
    for package in ("joblib.externals.loky", "loky"):
        if module := sys.modules.get(f"{package}.backend.reduction"):
            module._dispatch_table.update(REPEATERS | module._dispatch_table)
    return _Selection(reductions, (task, _Selection(None)))


def _repeat(value: object) -> Any:
    reductions = getattr(_thread, "reductions", None)
    return _reduce(value) if reductions is None else reductions.repeat(value)


def list_own_reducers() -> list[type]:
    """Return the classes that the program's own functions reduce. Libraries register others, to share memory."""
    return [kind for kind, reducer in list(_REDUCERS.items()) if _is_own(reducer)]


def _is_own(reducer: Reducer) -> bool:
    return is_own(str(getattr(reducer, "__module__", None)))


@functools.lru_cache(maxsize=1024)
def _locate_hooks(kind: type, registered: Reducer | None) -> set[str]:
    """Return the modules of a class's registered reducer, or of those of its hooks that are written in Python."""
    if registered is not None:
        return {str(getattr(registered, "__module__", None))}
    return {hook.__module__ for hook in list_hooks(kind)}


def _reduce(value: object) -> Any:
    reducer = Pickler.dispatch_table.get(type(value))
    return value.__reduce_ex__(pickle.DEFAULT_PROTOCOL) if reducer is None else reducer(value)


def _convert_items(reduced: Any, convert: Reducer) -> Any:
    if type(reduced) is not tuple:
        return reduced
    return tuple(convert(one) if index in _ITERATORS and one is not None else one for index, one in enumerate(reduced))
