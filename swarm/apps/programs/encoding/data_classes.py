"""The test of whether a library's class only holds data.

A worker chooses the class of a result and its attributes, so no method may be able to act on them. The test reads the
bytecode of the methods, and runs nothing.
"""

from __future__ import annotations

import abc
import builtins
import dataclasses
import dis
import enum
import functools
import itertools
import math
import re
import typing
from collections.abc import Iterator
from types import FunctionType, GenericAlias, MemberDescriptorType
from typing import Any, Final, NamedTuple

from swarm.apps.functions.source import walk_code
from swarm.content.call_values import name_type
from swarm.content.scalars import SCALAR_TYPES

#: The flag that most compiled classes have.
_IMMUTABLE_TYPE: Final = 1 << 8
_TYPES: Final = (bool, bytes, complex, dict, float, frozenset, int, list, object, set, str, tuple)
_FUNCTIONS: Final = (
    *(abs, all, any, divmod, enumerate, filter, hasattr, hash, id, isinstance, iter, len, map, max, min, next, range),
    *(repr, reversed, round, slice, sorted, sum, super, type, zip),
)
_HARMLESS_IDS: Final = frozenset(map(id, (*_TYPES, *_FUNCTIONS, math, GenericAlias, NotImplemented, Ellipsis)))
#: The attributes that a method may use on any value. The excluded ones look up names that the data has chosen.
_COMMON_NAMES: Final = frozenset(
    {*itertools.chain(*map(dir, (*_TYPES, math))), "__dict__", "__name__", "__qualname__"}
    - {"format", "format_map", "__getattribute__", "__loader__", "__spec__"}
)
#: Others, such as ``__getattr__`` and ``__array_interface__``, would let an instance pass for something else.
_SPECIAL_METHODS: Final = (_COMMON_NAMES | {"__replace__", "__setstate__"}) - {"__class__", "__dict__"}
_CONSTRUCTORS: Final = ("__new__", "__init__", "__post_init__", "__attrs_post_init__")
#: Members that describe a class.
_DESCRIPTIONS: Final = re.compile(
    r"__(dict|doc|weakref|slots|slotnames|annotat\w+|dataclass_\w+|attrs_\w+|orig_bases|parameters|type_params"
    r"|abstractmethods|static_attributes|classdictcell)__|_abc_impl|_field_defaults|_is_protocol"
)
#: The modules that generate the methods of records, and the file names of the code that they compile.
_GENERATORS: Final = re.compile(r"collections|dataclasses|functools|reprlib|attr\._make|namedtuple_\w+")
_GENERATED_FILES: Final = re.compile(r"<string>|<attrs generated .*")
#: These use ``getattr``, but only with the names that a class has declared.
_RECORD_FUNCTIONS: Final = (dataclasses.asdict, dataclasses.astuple, dataclasses.fields, dataclasses.replace)
#: The names with which the ordinary methods of a record would run code or reach files.
_ACTIONS: Final = re.compile(
    r"_*(eval|exec|compile|getattr|attrgetter|methodcaller|\w*import\w*|resolve_name|\w*pickle|\w*load\w*|ctypes"
    r"|subprocess|shutil|os|sys|socket|open|unlink|rmdir|rename|(read|write)_(text|bytes))_*"
)


class _Use(NamedTuple):
    operation: str
    name: str
    is_on_self: bool


#: The types of a slot, and of a named tuple's field.
_FIELD_TYPES: Final = (MemberDescriptorType, type(_Use.name))


@functools.cache
def is_data_class(kind: type) -> bool:
    """Return whether a class is written in Python, and its methods only compute with built-in values.

    A named tuple, a dataclass or an attrs class may also have constructors and ordinary methods that use other code,
    because those run only if the program calls them.
    """
    try:
        return _is_python_class(kind) and _Inspection().is_harmless(kind)
    except ValueError:  # a closure has an empty cell
        return False


def _is_python_class(kind: type) -> bool:
    has_attributes = "__slots__" in vars(kind) or kind.__dictoffset__ != 0
    return type(kind) in (type, abc.ABCMeta) and has_attributes and not kind.__flags__ & _IMMUTABLE_TYPE


def _is_record(kind: type) -> bool:
    names = {name for base in kind.__mro__ for name in vars(base)}
    return (issubclass(kind, tuple) and "_fields" in names) or bool(names & {"__dataclass_fields__", "__attrs_attrs__"})


def _list_functions(member: Any) -> list[Any]:
    """Return what runs when a member of a class is used."""
    if type(member) is property:
        return [member.fget, member.fset, member.fdel]
    if type(member) is functools.cached_property:
        return [member.func]
    return [member.__func__ if type(member) in (classmethod, staticmethod) else member]


def _list_uses(function: FunctionType) -> Iterator[_Use]:
    """Yield each operation on a name, except for formatting with a constant."""
    first_argument = function.__code__.co_varnames[: min(1, function.__code__.co_argcount)]
    for code in walk_code(function.__code__):
        for previous, step in itertools.pairwise(dis.get_instructions(code)):
            if step.opcode in dis.hasname and not (previous.opname == "LOAD_CONST" and step.argval == "format"):
                # Some instructions load two variables.
                loaded = previous.argval[-1:] if type(previous.argval) is tuple else (previous.argval,)
                is_variable = "LOAD_FAST" in previous.opname or previous.opname == "LOAD_DEREF"
                yield _Use(step.opname, step.argval, is_variable and loaded == first_argument)


def _may_act(method: FunctionType) -> bool:
    """Return whether a method, or a global function that it calls, has a name with which it could reach files."""
    functions = [method]
    for function in functions:
        for use in _list_uses(function):
            if _ACTIONS.fullmatch(use.name):
                return True
            called = function.__globals__.get(use.name) if use.operation == "LOAD_GLOBAL" else None
            if type(called) is FunctionType and called not in (*functions, *_RECORD_FUNCTIONS):
                functions.append(called)
    return False


@functools.cache
def _list_attributes(kind: type) -> set[str]:
    """Return the names of a class's fields and properties, and of the attributes that its methods set."""
    names: set[str] = set()
    for base in kind.__mro__:
        names.update(vars(base).get("__dataclass_fields__", ()))
        names.update(field.name for field in vars(base).get("__attrs_attrs__", ()))
        for name, member in vars(base).items():
            if type(member) in (property, *_FIELD_TYPES):
                names.add(name)
            elif type(member) is FunctionType:
                names.update(use.name for use in _list_uses(member) if use.operation == "STORE_ATTR")
    return {name for name in names if not name.startswith("__")}


class _Inspection:
    def __init__(self) -> None:
        self._seen: Final[set[int]] = set()

    def is_harmless(self, value: Any, owner: type = object) -> bool:
        """Return whether the methods of ``owner`` can do no harm with a global or a member."""
        kind = type(value)
        if kind in SCALAR_TYPES or kind is bytes or kind in _FIELD_TYPES or issubclass(kind, enum.Enum):
            return True
        if id(value) in _HARMLESS_IDS or id(value) in self._seen:
            return True
        self._seen.add(id(value))  # a failure ends the whole inspection
        if kind in (tuple, frozenset):
            return all(self.is_harmless(item, owner) for item in value)
        if kind is FunctionType:
            return self._is_harmless_function(value, owner)
        return issubclass(kind, type) and self._is_harmless_class(value)

    def _is_harmless_class(self, kind: type) -> bool:
        if typing.is_typeddict(kind) or (issubclass(kind, Exception) and kind.__module__ == "builtins"):
            return True
        bases = [base for base in kind.__mro__ if base not in _TYPES and name_type(base) != "typing.Generic"]
        members = [member for base in bases for member in vars(base).items() if not _DESCRIPTIONS.fullmatch(member[0])]
        return all(map(_is_python_class, bases)) and all(self._is_harmless_member(kind, *one) for one in members)

    def _is_harmless_member(self, kind: type, name: str, member: object) -> bool:
        functions = _list_functions(member)
        if type(functions[0]) is FunctionType:
            if name.startswith("__") and name.endswith("__") and name not in _CONSTRUCTORS:
                if name not in _SPECIAL_METHODS:
                    return False
            elif _is_record(kind) and type(member) in (FunctionType, classmethod, staticmethod):
                return not _may_act(functions[0])
        return all(self.is_harmless(function, kind) for function in functions)

    def _is_harmless_function(self, function: FunctionType, owner: type) -> bool:
        captured = [cell.cell_contents for cell in function.__closure__ or ()]
        if _GENERATORS.fullmatch(str(function.__globals__.get("__name__"))):
            return all(self.is_harmless(one, owner) for one in captured if type(one) is FunctionType)
        if _is_record(owner) and _GENERATED_FILES.fullmatch(function.__code__.co_filename):
            return True
        used = [*captured, *(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]
        return all(self.is_harmless(one, owner) for one in used) and self._has_harmless_names(function, owner)

    def _has_harmless_names(self, function: FunctionType, owner: type) -> bool:
        used = []
        for operation, name, is_on_self in _list_uses(function):
            if operation == "LOAD_GLOBAL":
                used.append(function.__globals__.get(name, vars(builtins).get(name)))
            elif not operation.endswith(("_ATTR", "_METHOD")):
                return False
            elif (
                is_on_self and name != "__dict__" and (members := _list_members(owner, name))
            ):  # it may be an ordinary method of a record
                used += members
            elif name not in _COMMON_NAMES and name not in _list_attributes(owner):
                return False
        return all(self.is_harmless(one, owner) for one in used)


def _list_members(kind: type, name: str) -> list[Any]:
    members = [vars(base)[name] for base in kind.__mro__ if name in vars(base) and base not in _TYPES]
    return [function for member in members for function in _list_functions(member)]
