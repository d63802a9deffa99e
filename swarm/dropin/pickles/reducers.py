"""The reducers that the program has registered with ``ForkingPickler``."""

from __future__ import annotations

from multiprocessing.reduction import ForkingPickler
from typing import Any, Final

from swarm.dropin.encoding.pickling import Reducer, reduce_for_multiprocessing
from swarm.dropin.pickles.snapshot import is_own

__all__: list[str] = []

_REDUCERS: Final[dict[type, Reducer]] = ForkingPickler._extra_reducers  # type: ignore[attr-defined]


def list_own_reducers() -> list[type]:
    """Return the classes that the program's own functions reduce. Libraries register others, to share memory."""
    return [kind for kind, reducer in list(_REDUCERS.items()) if _is_own(reducer)]


def reduce_argument(value: Any) -> Any:
    """Reduce an argument as ``multiprocessing`` would."""
    reducer = _REDUCERS.get(type(value))
    if reducer is not None and _is_own(reducer):
        return reducer(value)
    return reduce_for_multiprocessing(value)


def _is_own(reducer: Reducer) -> bool:
    return is_own(str(getattr(reducer, "__module__", None)))
