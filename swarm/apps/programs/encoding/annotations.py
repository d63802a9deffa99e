"""The annotations and type parameters of copied definitions, which Python evaluates on first use.

Annotations travel as values if they can be evaluated now. Otherwise, as with a name that only type checkers import,
their *annotate function* travels, and fails on a worker only where it would fail in the program.
"""

from __future__ import annotations

import contextlib
import functools
import operator
import re
import sys
import typing
from collections.abc import Mapping
from types import CellType, FunctionType
from typing import Any, Final

from swarm.apps.functions.source import walk_code
from swarm.apps.programs.encoding.definitions import VALUE_FORMAT, Reduced, add_steps
from swarm.content.recent_types import LAZY_IMPORTS

#: Through this free variable, an annotation in a class sees the class's attributes.
CLASS_SCOPE: Final = "__classdict__"
#: The other members of ``annotationlib.Format`` that an annotate function may be asked for.
_FORWARDREF_FORMAT: Final = 3
_STRING_FORMAT: Final = 4
_PARAMETER_PREFIXES: Final = {"TypeVar": "", "TypeVarTuple": "*", "ParamSpec": "**"}
_FORWARD_REFERENCE_SLOTS: Final = ("__forward_is_class__", "__forward_module__", "__owner__", "__extra_names__")


def find_annotate(owner: Any) -> Any:
    """Return the annotate function of a function or a class, or None. Asking a class for it would change the class."""
    if isinstance(owner, type):
        return vars(owner).get("__annotate_func__")
    return getattr(owner, "__annotate__", None)


def evaluate_annotations(owner: Any) -> Any:
    """Return the annotations of a function or a class, or None if they fail, or would resolve a lazy import."""
    annotate = find_annotate(owner)
    is_class = isinstance(owner, type)
    if is_class:
        for name in ("__annotations__", "__annotations_cache__"):
            if name in vars(owner):
                return vars(owner)[name]
    if type(annotate) is FunctionType:
        used = select_used(annotate, annotate.__globals__).values()
        if any(type(value) in LAZY_IMPORTS for value in used):
            return None
    with contextlib.suppress(Exception):  # an annotation may be any expression
        if not is_class:
            return owner.__annotations__
        return annotate(VALUE_FORMAT) if annotate else {}
    return None


def select_used(function: FunctionType, namespace: Mapping[str, object]) -> dict[str, object]:
    """Return the part of a namespace that a function names."""
    names = [name for code in walk_code(function.__code__) for name in (*code.co_names, *code.co_freevars)]
    return {name: namespace[name] for name in names if name in namespace}


def describe_annotations(function: FunctionType, *, keeps_text: bool) -> dict[str, object]:
    """Return the attribute that gives a function's copy its annotations."""
    values = evaluate_annotations(function)
    annotate = find_annotate(function)
    if values is None:
        return {"__annotate__": annotate}
    if keeps_text and (substitute := _substitute(annotate, values)):
        return {"__annotate__": substitute}
    return {"__annotations__": values}


def add_annotations(kind: type, attributes: dict[str, object], *, keeps_text: bool) -> None:
    """Add a class's annotations to the attributes of its copy. Those do not depend on whether it has been read."""
    annotate = find_annotate(kind)
    if annotate is None:
        return
    # The owner of a forward reference may be a class that attrs has replaced. This is a weak reference to the new one.
    attributes.pop("__attrs_base_of_slotted__", None)
    values = evaluate_annotations(kind)
    if values is None:
        attributes["__annotate__"] = annotate  # this also clears the cache that a Protocol's empty copy has filled
        return
    if "__annotations_cache__" not in attributes:
        # As in cloudpickle, the names are sorted, and each is a new string.
        members = sorted([*attributes.items(), ("".join("__annotations_cache__"), values)], key=operator.itemgetter(0))
        attributes.clear()
        attributes.update(members)
    if keeps_text and (substitute := _substitute(annotate, values)):
        attributes["__annotate_func__"] = substitute


def _substitute(annotate: Any, values: object) -> Reduced | None:
    """Return an annotate function that needs no globals, and still knows the text of each annotation."""
    if sys.version_info >= (3, 14) and annotate is not None:
        import annotationlib

        with contextlib.suppress(Exception):  # the program may have supplied the function
            texts = annotationlib.call_annotate_function(annotate, annotationlib.Format.STRING)
            return Reduced(getattr, ({VALUE_FORMAT: values, _FORWARDREF_FORMAT: values, _STRING_FORMAT: texts}, "get"))
    return None


def detach(function: FunctionType) -> FunctionType:
    """Return a copy that cloudpickle can handle: it has no annotations, and only a part of its class's attributes."""
    closure = dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))
    if CLASS_SCOPE in closure:  # cloudpickle also misses the globals that such code reads
        closure[CLASS_SCOPE] = CellType(
            select_used(function, function.__globals__ | closure[CLASS_SCOPE].cell_contents)
        )
    cells = tuple(closure.values()) or None
    copy = FunctionType(function.__code__, function.__globals__, None, function.__defaults__, cells)
    for name in ("__name__", "__qualname__", "__module__", "__doc__", "__kwdefaults__", "__dict__"):
        setattr(copy, name, getattr(function, name))
    return copy


def is_bound_reference(value: Any) -> bool:
    """Return whether a value is a ``ForwardRef`` that holds the globals of its module, as a dataclass's field may."""
    return type(value) is typing.ForwardRef and getattr(value, "__globals__", None) is not None


def reduce_reference(reference: Any) -> tuple[object, ...]:
    """Reduce a ``ForwardRef``, with only those globals and free variables that it names."""
    text = reference.__forward_arg__
    names = re.findall(r"\w+", text)
    slots = {name: getattr(reference, name) for name in _FORWARD_REFERENCE_SLOTS}
    slots["__globals__"] = {name: reference.__globals__[name] for name in names if name in reference.__globals__}
    slots["__cell__"] = cells = reference.__cell__
    if type(cells) is dict:
        slots["__cell__"] = {name: cells[name] for name in names if name in cells}
    return typing.ForwardRef, (text,), (None, slots)


def is_type_parameter(value: Any) -> bool:
    """Return whether a value comes from the brackets after a definition's name. No module has those as globals."""
    kind = type(value)
    if kind.__name__ not in _PARAMETER_PREFIXES or kind.__module__ != "typing":
        return False
    return value.__module__ == "typing" and vars(typing).get(value.__name__) is not value


def has_simple_copy(parameter: Any) -> bool:
    """Return whether cloudpickle's copy of a type parameter lacks only its inferred variance."""
    if type(parameter) is not typing.TypeVar or _has_default(parameter):
        return False
    with contextlib.suppress(Exception):  # a bound may be any expression
        operator.attrgetter("__bound__", "__constraints__")(parameter)
        return True
    return False


def reduce_type_parameter(parameter: Any) -> tuple[object, ...]:
    """Reduce a type parameter to its syntax. Its parts are added afterwards, because they may refer to it."""
    prefix = _PARAMETER_PREFIXES[type(parameter).__name__]
    source = prefix + parameter.__name__
    getters: dict[str, object] = {}
    if not prefix and _add_getter(getters, parameter, "bound"):
        source += ": __getters__['bound']()"
    elif not prefix and _add_getter(getters, parameter, "constraints"):
        source += ": (*__getters__['constraints'](),)"
    if _has_default(parameter):
        _add_getter(getters, parameter, "default")
        source += " = __getters__['default']()"
    holder: dict[str, object] = {}
    expression = f"exec({f'def owner[{source}](): pass'!r}, globals()) or owner.__type_params__[0]"
    return add_steps((eval, (expression, {"__getters__": holder})), [Reduced(dict.update, (holder, getters))])


def _has_default(parameter: Any) -> bool:
    return hasattr(parameter, "has_default") and parameter.has_default()


def _add_getter(getters: dict[str, object], parameter: Any, part: str) -> bool:
    """Add a function that returns a part of a type parameter, and return whether it has that part."""
    try:
        value = getattr(parameter, f"__{part}__")
    except Exception:  # it may be any expression
        if sys.version_info < (3, 14):
            raise
        getters[part] = functools.partial(getattr(parameter, f"evaluate_{part}"), VALUE_FORMAT)
        return True
    getters[part] = functools.partial(operator.getitem, [value], 0)
    return value is not None and value != ()
