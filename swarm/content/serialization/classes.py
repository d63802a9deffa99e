"""The search for the classes that a function's values may contain. A record can name no other class."""

from __future__ import annotations

import ast
import contextlib
import dataclasses
import enum
import functools
import inspect
import sys
import typing
from collections.abc import Callable, Iterator, Mapping
from pathlib import PurePath
from types import ModuleType
from typing import Any, Final

from swarm.content.locations import MAIN_NAMES
from swarm.content.recent_types import LAZY_IMPORTS, SENTINELS

#: The attributes through which forward references, type aliases, new types and type variables refer to other types.
_REFERENCES: Final = ("__forward_arg__", "__value__", "__supertype__", "__bound__", "__constraints__")
#: A class that defines one of these is built in, or controls how it is copied.
_STATE_METHODS: Final = ("__new__", "__reduce__", "__reduce_ex__", "__getstate__", "__setstate__")
#: An annotation may be any expression, and may run the module of a lazy import that no call needs.
_ANNOTATION_ERRORS: Final = (Exception, SystemExit)

_Namespace = Mapping[str, Any]


def find_classes(function: Callable[..., Any], *, with_module: bool = False) -> Mapping[str, type]:
    """Return the dataclasses, enums, named tuples and sentinels that a function's annotations lead to, by key.

    Args:
        function: Any callable.
        with_module: Also start from the classes among the globals of the function's module, and include the plain
            classes that it defines.
    """
    target: Any = inspect.unwrap(function)
    while isinstance(target, functools.partial):
        target = inspect.unwrap(target.func)
    namespace = getattr(target, "__globals__", None) or _find_globals(target)
    roots = [target, *_list_annotations(target)]
    if not inspect.isroutine(target):
        method = "__init__" if isinstance(target, type) else "__call__"
        roots += _list_annotations(getattr(target, method, None))
    classes: dict[str, type] = {}
    if with_module:
        values = list(namespace.values())
        roots += filter(_needs_key, values)
        classes = {_name_class(kind, namespace): kind for kind in values if _is_own_plain_class(kind, namespace)}
    pending = [(root, namespace) for root in reversed(roots)]
    seen: dict[tuple[object, int], object] = {}  # its values keep the IDs from being reused
    while pending:
        annotation, scope = pending.pop()
        identity = (annotation if type(annotation) is str else id(annotation), id(scope))
        if identity in seen:
            continue
        seen[identity] = annotation
        if _needs_key(annotation):
            classes.setdefault(_name_class(annotation, namespace), annotation)
        pending += _list_references(annotation, scope, namespace)
    return classes


def is_rebuildable(kind: object) -> typing.TypeGuard[type]:
    """Return whether an object is a dataclass, an enum or a named tuple class."""
    if not issubclass(type(kind), type):  # isinstance would evaluate a lazy proxy
        return False
    kind = typing.cast(type, kind)
    is_named_tuple = issubclass(kind, tuple) and hasattr(kind, "_fields")
    return is_named_tuple or issubclass(kind, enum.Enum) or dataclasses.is_dataclass(kind)


def _needs_key(value: object) -> typing.TypeGuard[type]:
    """Return whether records name an object. A sentinel stands in for its own class."""
    return is_rebuildable(value) or type(value) in SENTINELS


def _is_own_plain_class(kind: Any, namespace: _Namespace) -> bool:
    """Return whether an object is a class of a module, whose instances have no state but their attributes."""
    if kind is object or not issubclass(type(kind), type) or kind.__module__ != namespace.get("__name__"):
        return False
    return not any(name in vars(base) for base in kind.__mro__[:-1] for name in _STATE_METHODS)


def _name_class(kind: type, home: _Namespace) -> str:
    """Return a class's key, in which a script has the name under which it would be imported."""
    module = kind.__module__
    if module in MAIN_NAMES:
        namespace = _find_globals(kind, home)
        module = getattr(namespace.get("__spec__"), "name", module)
        if module in MAIN_NAMES:
            file = PurePath(namespace.get("__file__") or "__main__")
            module = file.parent.stem if file.stem == "__main__" else file.stem
    return f"{module}.{kind.__name__ if type(kind) in SENTINELS else kind.__qualname__}"


def _find_globals(owner: object, home: _Namespace | None = None) -> _Namespace:
    name = getattr(owner, "__module__", None) or "builtins"
    if home is not None and home.get("__name__") == name:  # under cProfile, the script is not in sys.modules
        return home
    return vars(sys.modules.get(name, sys.modules["builtins"]))


def _list_annotations(owner: Any) -> list[object]:
    if not callable(owner):
        return []
    if sys.version_info >= (3, 14):
        import annotationlib

        with contextlib.suppress(*_ANNOTATION_ERRORS):
            return list(annotationlib.get_annotations(owner, format=annotationlib.Format.FORWARDREF).values())
        return []
    return list(inspect.get_annotations(owner).values())


def _list_references(annotation: Any, scope: _Namespace, home: _Namespace) -> list[tuple[object, _Namespace]]:
    """Return what an annotation refers to, each with the globals in which its strings are resolved."""
    if is_rebuildable(annotation) or typing.is_typeddict(annotation):
        return list(_list_fields(annotation, home))
    found: list[object] = []
    if isinstance(annotation, str) and not isinstance(annotation, enum.Enum):
        found += _resolve_names(annotation, scope)
    elif isinstance(annotation, enum.Enum):  # in a Literal
        found.append(type(annotation))
    elif isinstance(annotation, list | tuple):
        found += annotation
    elif (origin := typing.get_origin(annotation)) is not None:
        found += [origin, *typing.get_args(annotation)]
    elif type(annotation).__module__ in ("typing", "typing_extensions", "annotationlib"):
        for attribute in _REFERENCES:
            with contextlib.suppress(*_ANNOTATION_ERRORS):  # it is missing, or is evaluated now
                found.append(getattr(annotation, attribute))
    return [(reference, scope) for reference in found]


def _list_fields(kind: type, home: _Namespace) -> Iterator[tuple[object, _Namespace]]:
    for base in kind.__mro__:
        scope = _find_globals(base, home)
        for annotation in _list_annotations(base):
            yield annotation, scope
            if isinstance(annotation, str):  # it may name a nested class
                for nested in _resolve_names(annotation, vars(base)):
                    yield nested, scope


def _resolve_names(text: str, scope: _Namespace) -> Iterator[object]:
    """Yield the objects and strings in a string annotation. Unlike ``eval``, this skips undefined names."""
    try:
        tree = ast.parse(text.strip(), mode="eval")
    except (SyntaxError, ValueError):
        return
    for node in ast.walk(tree):
        if isinstance(node, ast.Constant):
            yield node.value
        else:
            yield _resolve_name(node, scope)


def _resolve_name(node: ast.AST, scope: _Namespace) -> object:
    if isinstance(node, ast.Name):
        value: Any = scope.get(node.id)
        with contextlib.suppress(*_ANNOTATION_ERRORS):
            return value.resolve() if type(value) in LAZY_IMPORTS else value
    if isinstance(node, ast.Attribute):
        owner = _resolve_name(node.value, scope)
        if isinstance(owner, ModuleType | type):
            return inspect.getattr_static(owner, node.attr, None)
    return None
