"""The search for the variables that a call changes through its arguments, its object, or the globals of a library."""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Mapping
from types import FunctionType, MethodType
from typing import Any, Final, NamedTuple

from swarm.apps.programs.imitation.uses import LITERAL, Action, Use, get_namespace, list_all_uses
from swarm.apps.programs.pickles.own_modules import is_own

#: A module, and the attributes that lead from it to a value.
Address = tuple[str, tuple[str, ...]]
#: The number of functions through which a call is followed.
_MAX_DEPTH: Final = 4
#: What these modules store does not affect results.
_IGNORED: Final = frozenset(
    {
        "concurrent",
        "joblib",
        "logging",
        "loky",
        "multiprocess",
        "multiprocessing",
        "pathos",
        "swarm",
        "threading",
        "tqdm",
    }
)


class Store(NamedTuple):
    """An assignment or a change in place.

    Attributes:
        is_passed: The call has got the variable's object as an argument, or is a method of it.
        has_argument: The new value comes from an argument of the call. That tells a setting from a cache.
        sources: The names from which the new value is computed.
    """

    address: Address
    is_passed: bool
    has_argument: bool
    sources: frozenset[str]


class _Scope(NamedTuple):
    """A function's globals, the addresses of its parameters' objects, and the parameters with the call's arguments.

    The last are None for the scope of the call itself.
    """

    namespace: Mapping[str, Any]
    passed: Mapping[str, Address]
    given: frozenset[str] | None

    def locate(self, use: Use) -> Address | None:
        if not use.is_local:
            return use.locate(self.namespace)
        if use.path[0] not in self.passed:
            return None
        module, path = self.passed[use.path[0]]
        return module, (*path, *use.path[1:])

    def has_argument(self, names: frozenset[str]) -> bool:
        return self.given is None or not self.given.isdisjoint(names)


def list_stores(call: Use, namespace: Mapping[str, Any]) -> Iterator[Store]:
    """Yield what a call may change. A library's function counts only if its result is discarded or passed on."""
    return _follow(call, _Scope(namespace, {}, None), _MAX_DEPTH)


def resolve(address: Address) -> Any:
    """Return the value at an address, or None. A property is not evaluated, and a method is not bound."""
    module, path = address
    value = get_namespace(module).get(path[0]) if path else None
    for name in path[1:]:
        value = inspect.getattr_static(value, name, None)
    return value


def _follow(call: Use, outer: _Scope, depth: int) -> Iterator[Store]:
    address = outer.locate(call)
    if address is None or not depth or (callee := _find_callee(address)) is None:
        return
    function, receivers = callee
    module = str(function.__globals__.get("__name__"))
    if module.partition(".")[0] in _IGNORED or not (call.is_statement or is_own(module)):
        return
    scope = _enter(function, receivers, call, outer)
    if outer.given is not None and not (scope.passed or scope.given):
        return
    for use in list_all_uses(function.__code__):
        if use.action is Action.CALL:
            yield from _follow(use, scope, depth - 1)
        elif use.action is not Action.READ and (store := _describe_store(use, scope)):
            yield store


def _describe_store(use: Use, scope: _Scope) -> Store | None:
    address = scope.locate(use)
    is_rebinding = use.is_local and use.action is Action.ASSIGN and len(use.path) == 1
    if address is None or not address[1] or is_rebinding or "cache" in use.path[-1].lower():
        return None
    return Store(address, use.is_local, scope.has_argument(use.sources), use.sources)


def _find_callee(address: Address) -> tuple[FunctionType, list[Address | None]] | None:
    """Return the innermost function at an address, and the address of the object that it gets first, if it gets one."""
    module, path = address
    value = resolve(address)
    receivers: list[Address | None] = []
    if type(value) is MethodType:
        receivers.append(None)
    elif type(value) is classmethod or (type(value) is FunctionType and _is_method(address)):
        receivers.append((module, path[:-1]))
    if type(value) in (MethodType, classmethod, staticmethod):
        value = value.__func__
    if type(value) is FunctionType:
        value = inspect.unwrap(value)
    return (value, receivers) if type(value) is FunctionType else None


def _is_method(address: Address) -> bool:
    module, path = address
    kind = type(resolve((module, path[:-1])))
    return len(path) > 1 and inspect.getattr_static(kind, path[-1], None) is resolve(address)


def _enter(function: FunctionType, receivers: list[Address | None], call: Use, outer: _Scope) -> _Scope:
    code = function.__code__
    names = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
    positional = dict(enumerate(names[len(receivers) : code.co_argcount]))
    passed = dict(zip(names[: code.co_argcount], receivers, strict=False))
    given = set()
    for argument in call.arguments:
        name = positional.get(argument.key) if isinstance(argument.key, int) else argument.key
        if name is None or name not in names:
            continue
        if outer.has_argument(argument.sources) or argument.sources == {LITERAL}:
            given.add(name)
        if argument.use is not None:
            passed[name] = outer.locate(argument.use)
    rebound = {use.path for use in list_all_uses(code) if use.action is Action.ASSIGN}
    addresses = {name: address for name, address in passed.items() if address and address[1] and (name,) not in rebound}
    return _Scope(function.__globals__, addresses, frozenset(given))
