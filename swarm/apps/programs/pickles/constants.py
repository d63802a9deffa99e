"""The constants of libraries among the program's globals, such as a sentinel or a token type.

A fork inherits the library's own object, so ``token is Error`` works. A worker therefore gets a constant's name beside
its copy. It uses the copy only if its library has another value, because the program has changed or added that.
"""

from __future__ import annotations

import pickle
import sys
from types import FunctionType, ModuleType
from typing import Any, Final

from swarm.apps.programs.encoding.pickling import MAIN, is_definition
from swarm.apps.programs.pickles.own_modules import is_own
from swarm.content.scalars import SCALAR_TYPES

#: Each constant has its own pickle, so whatever several refer to is repeated.
_MAX_BYTES: Final = 100_000
#: These hold the program's objects. The interpreter keeps the last result in ``builtins``.
_PROGRAM_PACKAGES: Final = frozenset({"__mp_main__", "builtins", "swarm"})


class Constants:
    """The constants of the libraries that the program has imported."""

    def __init__(self) -> None:
        #: For each class, the name and the value of its instances in libraries, by their IDs.
        self._instances: Final[dict[type, dict[int, tuple[str, object]]]] = {}

    def reduce(self, value: Any) -> tuple[object, ...] | None:
        """Return the reduction of a library's constant, or None for any other value."""
        kind: Any = type(value)
        if kind not in self._instances:
            self._instances[kind] = {} if is_definition(value) else _find_instances(kind)
        if (found := self._instances[kind].get(id(value))) is None:
            return None
        if kind.__hash__ is object.__hash__ and not SCALAR_TYPES.issuperset(map(type, _get_attributes(value).values())):
            return None  # other globals may share its members, which a separate pickle would copy
        try:
            data = pickle.dumps(value)
        except Exception:  # noqa: BLE001 -- a __reduce__ method may raise anything
            return None
        if len(data) > _MAX_BYTES or MAIN.encode() in data:
            return None
        return _LOAD, (found[0], data)


def _find_instances(kind: Any) -> dict[int, tuple[str, object]]:
    """Search a class, the modules of its package, and the attributes of the instances there."""
    if kind.__hash__ is None or is_own(str(kind.__module__)):
        return {}
    home = str(kind.__module__).partition(".")[0]
    namespaces = [(f"{kind.__module__}:{kind.__qualname__}.", dict(vars(kind)))]
    # Modules are in the order in which their imports ended, so one that defines a constant precedes those that use it.
    for name, module in sys.modules.copy().items():
        package = name.partition(".")[0]
        is_candidate = (kind is object or package == home) and package not in _PROGRAM_PACKAGES
        if is_candidate and issubclass(type(module), ModuleType) and not is_own(name):
            namespaces.append((f"{name}:", _get_attributes(module)))
    instances: dict[int, tuple[str, object]] = {}
    for prefix, namespace in namespaces:
        for name, one in namespace.items():
            if type(one) is kind and id(one) not in instances:
                instances[id(one)] = f"{prefix}{name}", one
                namespaces.append((f"{prefix}{name}.", _get_attributes(one)))
    return instances


def _get_attributes(value: object) -> dict[str, object]:
    try:
        return dict(object.__getattribute__(value, "__dict__"))  # a lazy module must not load
    except AttributeError:
        return {}


def _load(name: str, data: bytes) -> object:
    """Return the library's object if it equals the copy. This runs on workers, without this module's globals."""
    import contextlib
    import pickle
    import pkgutil

    copy = pickle.loads(data)  # noqa: S301 -- the requester's own
    with contextlib.suppress(Exception):  # it is missing, or cannot be compared
        found = pkgutil.resolve_name(name)
        if pickle.dumps(found) == data:
            return found
        if type(found) is not type(copy) or found != copy:
            return copy
        for key, value in getattr(copy, "__dict__", {}).items():
            own = getattr(found, key)
            # A library may add related constants on demand, so their set can differ between processes.
            has_relatives = type(value) is set and all(type(one) is type(copy) for one in value | own)
            if not (has_relatives or own == value):
                return copy
        return found
    return copy


#: The function is sent with its code, so that stored tasks do not name this module.
_LOAD: Final = FunctionType(_load.__code__, {"__name__": "builtins"})
