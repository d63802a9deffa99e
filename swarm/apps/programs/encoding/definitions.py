"""The parts of the script's definitions that cloudpickle drops.

Definitions travel as copies, not as source. A copy has the program's later changes, runs no statement twice, and has
only what calls use. The additions here name only the standard library, so a worker of any release can load them.
"""

from __future__ import annotations

import enum
import functools
import operator
import sys
import typing
from collections.abc import Callable, Iterator
from types import FunctionType
from typing import Any, Final, NamedTuple

from swarm.content.recent_types import SENTINELS

MAIN: Final = "__main__"
#: ``annotationlib.Format.VALUE``, which Python has from 3.14.
VALUE_FORMAT: Final = 1
#: The classes of ``typing`` whose instances are pickled by name.
_NAMED_TYPES: Final = frozenset({"NewType", "ParamSpec", "TypeAliasType", "TypeVarTuple"})
_DISPATCHER: Any = functools.singledispatch(len)
#: Positions among the arguments with which cloudpickle creates a class or an enum.
_BASES_INDEX: Final = 2
_BODY_INDEX: Final = 3


class Reduced(NamedTuple):
    """A substitute that is loaded as the result of a call."""

    function: Callable[..., object]
    args: tuple[object, ...]


def is_named_type(value: object) -> bool:
    """Return whether a value is a ``NewType``, a ``type`` alias, a sentinel or the like."""
    if type(value) in SENTINELS:
        return True
    return type(value).__name__ in _NAMED_TYPES and type(value).__module__ in ("typing", "typing_extensions")


def is_dispatcher(value: object) -> bool:
    """Return whether ``functools.singledispatch`` has created a function."""
    return type(value) is FunctionType and value.__code__ is _DISPATCHER.__code__


def reduce_named_type(value: Any) -> tuple[object, ...]:
    """Reduce a named type. Its class takes the module's name from the globals of its caller."""
    kind = type(value)
    scope = {"__name__": MAIN, "kind": kind, "name": value.__name__}
    if kind in SENTINELS:
        return eval, ("kind(name, repr=text)", scope | {"text": repr(value)})
    if kind.__name__ == "NewType":
        return eval, ("kind(name, base)", scope | {"base": value.__supertype__})
    if kind.__name__ != "TypeAliasType":
        return eval, ("kind(name)", scope)
    if value.__type_params__ or kind.__module__ != "typing" or not value.__name__.isidentifier():
        scope |= {"value": value.__value__, "parameters": value.__type_params__}
        return eval, ("kind(name, value, type_params=parameters)", scope)
    holder: list[object] = []  # the value is added afterwards, because it may contain the alias
    steps = []
    expression = "__holder__[0]"
    try:
        steps.append(Reduced(list.append, (holder, value.__value__)))
    except NameError:  # it names something that only type checkers import
        if sys.version_info >= (3, 14):
            steps.append(Reduced(list.append, (holder, value.evaluate_value)))
            expression += f"({VALUE_FORMAT})"
    source = f"exec('type {value.__name__} = {expression}', globals()) or {value.__name__}"
    return add_steps((eval, (source, {"__name__": MAIN, "__holder__": holder})), steps)


def reduce_dispatcher(function: Any) -> tuple[object, ...]:
    steps = [
        Reduced(setattr, (function, name, value))
        for name, value in vars(function).items()
        if name not in vars(_DISPATCHER)
    ]
    steps += (build_registration(function, *entry) for entry in function.registry.items())
    return add_steps((functools.singledispatch, (function.__wrapped__,)), steps)


def build_registration(owner: object, *args: object) -> Reduced:
    """Return a substitute for ``owner.register(*args)``."""
    return Reduced(operator.call, (Reduced(getattr, (owner, "register")), *args))


def add_slots(kind: type, args: tuple[Any, ...]) -> None:
    """Add a class's ``__slots__`` to the arguments that create its copy. They have no effect later."""
    if "__slots__" in vars(kind) and typing.NamedTuple not in args[_BASES_INDEX]:
        args[_BODY_INDEX]["__slots__"] = vars(kind)["__slots__"]


def add_repeated_attributes(kind: type, attributes: dict[str, object]) -> None:
    """Add the attributes that cloudpickle drops because a base has the same values.

    A library's metaclass may give the empty copy other values. For example, pydantic marks it as fully defined.
    """
    if type(kind).__module__.partition(".")[0] not in sys.stdlib_module_names:
        for name, member in vars(kind).items():
            if any(name in vars(base) and vars(base)[name] is member for base in kind.__mro__[1:]):
                attributes.setdefault(name, member)


def complete_enum(kind: enum.EnumType, reduced: tuple[Any, ...]) -> tuple[Any, ...]:
    """Add the aliases of an enum's members, and their attributes."""
    build, args, (attributes, _), *_, set_state = reduced
    members: dict[str, enum.Enum] = dict(kind.__members__)
    if members.keys() != args[_BODY_INDEX].keys():
        args[_BODY_INDEX].clear()
        for name, member in members.items():
            args[_BODY_INDEX][name] = member._value_
            attributes.pop(name, None)
    steps = list(_list_member_steps(members))
    if not steps:
        return reduced
    return add_steps((build, args), [*steps, Reduced(set_state, (kind, reduced[2]))])


def has_exact_copy(kind: type) -> bool:
    """Return whether the copy of a class behaves as the original. An enum's members are created from their values."""
    if not isinstance(kind, enum.EnumType) or not kind.__members__:
        return True
    members: list[Any] = list(kind.__members__.values())
    data_type = vars(kind).get("_member_type_", object)
    if any("__new_member__" in vars(base) and base.__module__ != "enum" for base in kind.__mro__[1:]):
        return False
    if data_type is object:
        return True
    return all(data_type.__eq__(member, member._value_) is True for member in members) and (
        data_type.__module__.partition(".")[0] in sys.stdlib_module_names
    )


def _list_member_steps(members: dict[str, enum.Enum]) -> Iterator[Reduced]:
    for member in members.values():
        attributes = {name: value for name, value in vars(member).items() if not _belongs_to_enum(name)}
        if attributes:
            yield Reduced(dict.update, (Reduced(vars, (member,)), attributes))


def _belongs_to_enum(name: str) -> bool:
    return name == "__objclass__" or (name.startswith("_") and name.endswith("_") and not name.startswith("__"))


def add_steps(creation: tuple[object, object], steps: list[Reduced]) -> tuple[object, ...]:
    """Return a reduction whose steps can refer to the new object. They run when its state is loaded."""
    return *creation, steps, None, None, operator.is_
