"""The conversion of dataclasses, enums and named tuples. Neither direction calls their constructors."""

from __future__ import annotations

import dataclasses
import enum
import inspect
from types import MemberDescriptorType
from typing import Any

from swarm.content.call_values import Rejection, name_type
from swarm.content.serialization.conversions import check_attributes, check_operands


def describe_class(kind: Any) -> str:
    """Return the names of a class's fields, which must be the same on both sides."""
    if issubclass(kind, enum.Enum):
        return ""
    if issubclass(kind, tuple):
        return " ".join(kind._fields)
    return " ".join(field.name for field in dataclasses.fields(kind)) if dataclasses.is_dataclass(kind) else ""


def get_member_key(member: enum.Enum) -> str | int:
    """Return a member's name, or the value of a flag, because a combination of flags is not a member."""
    if isinstance(member, enum.Flag):
        return check_operands(member.value)[0]
    if type(member).__members__.get(member.name) is not member:
        raise Rejection(f"is not a declared member of {name_type(type(member))}", "send its value instead")
    return member.name


def get_attributes(value: Any) -> dict[str, Any]:
    """Return all the state of an instance, including attributes that are not fields."""
    kind = type(value)
    if isinstance(value, tuple):
        return dict(zip(kind._fields, value, strict=True)) | getattr(value, "__dict__", {})
    for base in kind.__mro__[:-1]:
        if inspect.isbuiltin(vars(base).get("__new__")):
            raise Rejection(f"is a dataclass that extends {name_type(base)}", "send its fields in a plain dataclass")
    return read_attributes(value)


def read_attributes(value: object) -> dict[str, Any]:
    """Return the contents of an instance's slots and ``__dict__``."""
    state: Any = object.__getstate__(value)
    attributes: dict[str, Any] = {}
    for part in state if isinstance(state, tuple) else [state]:
        attributes.update(part or {})
    attributes.pop("__orig_class__", None)  # set by Box[int](...)
    return attributes


def build_instance(kind: Any, state: Any) -> object:
    """Rebuild an instance from what ``get_member_key`` or ``get_attributes`` returned."""
    if issubclass(kind, enum.Flag):
        return kind(*check_operands(state))
    if issubclass(kind, enum.Enum):
        return kind.__members__[state]
    if type(state) is not dict:
        raise ValueError("an instance has no attributes")
    if issubclass(kind, tuple):
        instance = tuple.__new__(kind, [state.pop(name) for name in kind._fields])
    else:
        instance = object.__new__(kind)
    set_attributes(instance, state)
    return instance


def set_attributes(instance: object, state: dict[str, Any]) -> None:
    """Fill an instance's slots and ``__dict__``, without running any code of its class."""
    for name, value in check_attributes(state).items():
        slot = find_class_attribute(type(instance), name)
        if isinstance(slot, MemberDescriptorType):
            slot.__set__(instance, value)
        else:
            vars(instance)[name] = value


def find_class_attribute(kind: type, name: str) -> object:
    """Look up a name that the sender chose. Unlike ``getattr``, this runs no descriptor."""
    for base in kind.__mro__:
        if name in vars(base):
            return vars(base)[name]
    return None
