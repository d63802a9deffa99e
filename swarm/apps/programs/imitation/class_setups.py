"""The data that a library's metaclass adds to a class when it creates the first instance.

A fork inherits that data. Loading a pickle bypasses the metaclass, so a worker's copy of an instance would lack it.
"""

from __future__ import annotations

from types import FunctionType
from typing import Any, Final

#: Each recorded class and the names of its attributes, by its ID. A metaclass may define ``__hash__``.
_classes: Final[dict[int, tuple[type, frozenset[str]]]] = {}


def record_class(kind: Any) -> None:
    """Note the attributes of a newly imported class, if pickle would bypass some code of its metaclass."""
    if type(type(kind).__call__) is not FunctionType:
        return
    if kind.__reduce_ex__ is object.__reduce_ex__ and kind.__reduce__ is object.__reduce__:
        _classes.setdefault(id(kind), (kind, frozenset(vars(kind))))


def find_class_setup(value: object) -> str | None:
    """Return the name of some data that an object's class has gained since it was recorded."""
    if id(type(value)) not in _classes:
        return None
    kind, imported = _classes[id(type(value))]
    for name, member in reversed(vars(kind).copy().items()):
        is_data = not name.endswith("__") and not hasattr(type(member), "__get__")
        if is_data and name not in imported:
            return f"{kind.__qualname__}.{name}"
    return None
