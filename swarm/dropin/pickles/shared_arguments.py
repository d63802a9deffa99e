"""The objects that the calls of a chunk share, and the search of their function's source for a change to one."""

from __future__ import annotations

import ast
import collections
import contextlib
import enum
import functools
import inspect
import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from types import FunctionType, MethodType, ModuleType
from typing import Any, Final, NamedTuple

from swarm.content.scalars import SCALAR_TYPES
from swarm.dropin.encoding.pickling import is_definition
from swarm.dropin.pickles.effects import changes_when_used
from swarm.dropin.pickles.snapshot import is_own
from swarm.dropin.pickles.uses import CHANGING_METHODS, list_definitions

__all__: list[str] = []

#: Only this much of a call's arguments is examined.
MAX_MEMBERS: Final = 50
_MAX_OBJECTS: Final = 200
#: The number of functions through which a call is followed.
_MAX_DEPTH: Final = 6
_CONTAINERS: Final = (dict, list, set, collections.deque, bytearray)
#: These only hold other objects.
_HOLDERS: Final = (tuple, frozenset, functools.partial, MethodType)
_CHANGING_METHODS: Final = CHANGING_METHODS | {"difference_update", "extendleft", "move_to_end", "rotate", "subtract"}
#: These change their first argument.
_CHANGING_FUNCTIONS: Final = frozenset(
    {"copyto", "delattr", "fill_diagonal", "heapify", "heappop", "heappush", "heappushpop", "heapreplace", "insort"}
    | {"setattr", "shuffle"}
)


class Change(NamedTuple):
    """A change to a shared object.

    Attributes:
        name: The object's name in the source.
        is_returned: The calls also return the object, so all of their results show its last state.
    """

    name: str
    is_returned: bool


def list_shared(calls: Iterable[object]) -> list[object]:
    """Return the mutable objects that are among the arguments of more than one call."""
    owners: dict[int, tuple[int, object]] = {}
    shared: dict[int, object] = {}
    for index, arguments in enumerate(calls):
        for value in _walk(arguments, shared):
            if not issubclass(type(value), _HOLDERS) and owners.setdefault(id(value), (index, value))[0] != index:
                shared[id(value)] = value
    return list(shared.values())


def describe_shape(values: Iterable[object]) -> tuple[object, ...]:
    """Return the functions and types within some values. Calls with the same ones take the same way through code."""
    functions = (one.__func__ if type(one) is MethodType else one for one in list_objects(values))
    return tuple(getattr(one, "__code__", None) or id(one) if is_definition(one) else type(one) for one in functions)


def list_objects(values: Iterable[object]) -> Iterator[object]:
    """Yield the objects within some values, apart from scalars."""
    return _walk(tuple(values), {}, has_code=True)


def find_change(function: Any, args: Sequence[Any], kwargs: Mapping[str, Any], shared: list[object]) -> Change | None:
    """Return a call's first change to one of some objects, or to something within them."""
    search = _Search(shared)
    results = search.call(function, [[one] for one in args], {name: [one] for name, one in kwargs.items()})
    if not search.changed:
        return None
    returned = tuple(one for one in _walk(tuple(results), search.shared) if id(one) in search.shared)
    common = tuple(one for one in returned if id(one) not in search.selected)
    is_returned = any(id(one) in search.changed for one in _walk(common, {}))
    return Change(next(iter(search.changed.values())), is_returned)


def _walk(root: object, skipped: Mapping[int, object], *, has_code: bool = False) -> Iterator[object]:
    """Yield the objects within a value that are not scalars. The members of some are left out."""
    pending = [root]
    for value in itertools.islice(pending, _MAX_OBJECTS):
        if has_code or _may_change(value):
            yield value
        if id(value) not in skipped:
            pending += [one for one in _list_members(value) if type(one) not in SCALAR_TYPES]


def _may_change(value: object) -> bool:
    is_constant = type(value) in SCALAR_TYPES or issubclass(type(value), bytes | enum.Enum | ModuleType)
    return not (is_constant or is_definition(value))


def _list_members(value: Any) -> Iterable[object]:
    kind = type(value)
    if issubclass(kind, dict):
        return itertools.islice(dict.values(value), MAX_MEMBERS)
    if issubclass(kind, list | tuple | collections.deque):
        return itertools.islice(value, MAX_MEMBERS)
    if kind is functools.partial:
        return value.func, *value.args, *value.keywords.values()
    if kind is MethodType:
        return (value.__self__,)
    is_record = kind.__module__ in ("argparse", "types") or is_own(str(kind.__module__))
    has_attributes = is_record and kind.__dictoffset__ and _may_change(value)
    return _list_members(object.__getattribute__(value, "__dict__")) if has_attributes else ()


class _Search:
    """The state of one search.

    Attributes:
        changed: The names of the shared objects that are changed, by their IDs.
        shared: The shared objects that have been reached, by their IDs.
        selected: The IDs of the records that the call picks with its own argument, as in ``rows[index]``.
    """

    def __init__(self, shared: Iterable[object]) -> None:
        self.changed: Final[dict[int, str]] = {}
        self.shared: Final = {id(one): one for one in shared}
        self.selected: Final[set[int]] = set()
        self._running: Final[list[FunctionType]] = []
        #: The results of each call that has been followed. Its arguments are kept, so that their IDs stay unique.
        self._followed: Final[dict[object, tuple[object, list[Any]]]] = {}

    def call(self, function: Any, args: list[list[Any]], kwargs: dict[str, list[Any]]) -> list[Any]:
        """Follow a call of the program's code, and return its possible results. Each argument has several too."""
        if type(function) is functools.partial:
            bound = [self.adopt(function, [one]) for one in function.args]
            keywords = {name: self.adopt(function, [one]) for name, one in function.keywords.items()}
            return self.call(function.func, bound + args, keywords | kwargs)
        if type(function) is MethodType:
            return self.call(function.__func__, [self.adopt(function, [function.__self__]), *args], kwargs)
        if not is_definition(function):
            methods = [one for one in self.get_attribute(function, "__call__") if type(one) is MethodType]
            return self.call(methods[0], args, kwargs) if methods else []
        return self._enter(inspect.unwrap(function), args, kwargs)

    def _enter(self, function: Any, args: list[list[Any]], kwargs: dict[str, list[Any]]) -> list[Any]:
        if type(function) is not FunctionType or not is_own(function.__globals__.get("__name__", "")):
            return []
        has_objects = any(_may_change(one) for values in (*args, *kwargs.values()) for one in values)
        if not has_objects or function in self._running or len(self._running) == _MAX_DEPTH:
            return []
        code = function.__code__
        names = dict(zip(code.co_varnames[: code.co_argcount], args, strict=False)) | kwargs
        key = function, len(self._running), *((name, *map(id, values)) for name, values in names.items())
        if key not in self._followed:
            body = _Body(self, function.__globals__, dict(names))
            self._running.append(function)
            for definition in list_definitions(code):
                body.run(definition.body if isinstance(definition.body, list) else [ast.Return(definition.body)])
            self._running.pop()
            self._followed[key] = names, _list_distinct(body.results)
        return self._followed[key][1]

    def adopt(self, owner: object, members: Iterable[Any]) -> list[Any]:
        """Return some members of an object, which are shared if that is."""
        members = list(members)
        if id(owner) in self.shared:
            self.shared.update((id(one), one) for one in members)
        return members

    def get_attribute(self, owner: object, name: str) -> list[Any]:
        """Return an attribute, if there is one. A property is not evaluated."""
        member = inspect.getattr_static(owner, name, None)
        if type(member) is FunctionType and member is inspect.getattr_static(type(owner), name, None):
            return [MethodType(member, owner)]
        if inspect.ismemberdescriptor(member) or type(member).__name__ == "_tuplegetter":
            member = getattr(owner, name, None)
        elif member is inspect.getattr_static(type(owner), name, None):  # it is not pickled with the object
            return []
        return self.adopt(owner, [member])

    def get_items(self, owner: Any, key: ast.expr | None) -> list[Any]:
        """Return the items of a container that a key may select. Without a key, that is all of them."""
        if not issubclass(type(owner), (*_CONTAINERS, tuple)) or isinstance(key, ast.Slice):
            return []
        if not isinstance(key, ast.Constant):
            return self.adopt(owner, {type(one): one for one in _list_members(owner)}.values())  # one of each type
        if issubclass(type(owner), dict):
            return self.adopt(owner, [dict.get(owner, key.value)] if key.value in owner else [])
        with contextlib.suppress(LookupError, TypeError):
            return self.adopt(owner, [owner[key.value]])
        return []

    def note(self, values: Iterable[Any], node: ast.expr) -> None:
        """Note a change to some objects."""
        for value in values:
            if id(value) in self.shared and _may_change(value) and not issubclass(type(value), _HOLDERS):
                self.changed.setdefault(id(value), ast.unparse(node))


class _Body:
    """The reader of one function, which knows the objects that each local name may have."""

    def __init__(self, search: _Search, namespace: Mapping[str, Any], names: dict[str, list[Any]]) -> None:
        self.results: Final[list[Any]] = []
        self._search: Final = search
        self._namespace: Final = namespace
        self._names = names

    def run(self, nodes: Iterable[ast.AST]) -> None:
        for node in nodes:
            match node:
                case ast.Assign(targets, value):
                    values = self._evaluate(value)
                    for target in targets:
                        self._assign(target, values)
                case ast.AnnAssign(target, _, ast.expr() as value):
                    self._assign(target, self._evaluate(value))
                case ast.AugAssign(ast.Name() as target, _, value):
                    self._evaluate(value)
                    self._search.note(filter(_has_operators_in_place, self._evaluate(target)), target)
                case ast.For(target, iterable, body) | ast.comprehension(target, iterable, body):
                    self._iterate(target, iterable)
                    self._run_either(body, [])
                case ast.Return(ast.expr() as value):
                    self.results.extend(self._evaluate(value))
                case ast.Expr(ast.Call() as call):
                    self._call(call, is_statement=True)
                case ast.If(test, body, otherwise) | ast.While(test, body, otherwise):
                    self._evaluate(test)
                    self._run_either(body, otherwise)
                case ast.expr():
                    self._evaluate(node)
                case _:
                    self.run(ast.iter_child_nodes(node))

    def _run_either(self, first: Iterable[ast.AST], second: Iterable[ast.AST]) -> None:
        """Read two blocks of which only one runs, so that a name may have its objects from either."""
        earlier = dict(self._names)
        self.run(first)
        after_first, self._names = self._names, earlier
        self.run(second)
        for name, values in after_first.items():
            self._names[name] = _list_distinct([*self._names.get(name, ()), *values])

    def _assign(self, target: ast.expr, values: list[Any]) -> None:
        match target:
            case ast.Name(name):
                self._names[name] = values
            case ast.Tuple(parts) | ast.List(parts):
                for index, part in enumerate(parts):
                    self._assign(part, self._get_items(values, ast.Constant(index)))
            case _:
                self._evaluate(target)

    def _iterate(self, target: ast.expr, iterable: ast.expr) -> None:
        match target, iterable:
            case (ast.Tuple([_, item]), ast.Call(ast.Name("enumerate"), [owner, *_]) | ast.Call(ast.Attribute(owner))):
                self._iterate(item, owner)
            case _, ast.Call(ast.Attribute(owner, "values")):
                self._iterate(target, owner)
            case _:
                self._assign(target, self._get_items(self._evaluate(iterable), None))

    def _get_items(self, owners: list[Any], key: ast.expr | None) -> list[Any]:
        return [item for owner in owners for item in self._search.get_items(owner, key)]

    def _evaluate(self, node: ast.expr) -> list[Any]:
        """Note the changes in an expression, and return those of its possible values that come from arguments."""
        match node:
            case ast.Name(name):
                return self._names.get(name, [])
            case ast.Attribute(owner, ctx=ast.Store() | ast.Del()) | ast.Subscript(owner, ctx=ast.Store() | ast.Del()):
                self._change(owner)
            case ast.Attribute(owner, name):
                return [one for value in self._evaluate(owner) for one in self._search.get_attribute(value, name)]
            case ast.Subscript(owner, key):
                return self._select(owner, key)
            case ast.Call():
                return self._call(node, is_statement=False)
            case ast.Tuple() | ast.List() | ast.Dict():
                return [self._collect(node)]
            case ast.IfExp(test, first, second):
                self._evaluate(test)
                return self._evaluate(first) + self._evaluate(second)
            case ast.BoolOp(values=parts):
                return [one for part in parts for one in self._evaluate(part)]
            case _:  # a comprehension binds its names first
                self.run(reversed(list(ast.iter_child_nodes(node))))
        return []

    def _select(self, owner: ast.expr, key: ast.expr) -> list[Any]:
        """Return the items that a subscript may select. Several calls often add to one list, but not to one record."""
        items = self._get_items(self._evaluate(owner), key)
        if any(id(one) not in self._search.shared for one in self._evaluate(key)):
            self._search.selected.update(id(one) for one in items if not issubclass(type(one), list | set))
        return items

    def _collect(self, node: ast.Tuple | ast.List | ast.Dict) -> list[Any]:
        """Return the members of a new container. The operand of ``**`` is not one of them."""
        parts = node.values if isinstance(node, ast.Dict) else node.elts
        values = [next(iter(self._evaluate(part)), None) for part in parts]
        return list(itertools.compress(values, node.keys)) if isinstance(node, ast.Dict) else values

    def _change(self, node: ast.expr) -> None:
        """Note a change to an expression's object, or else to the one that provides it, as with ``table.loc``."""
        if values := self._evaluate(node):
            self._search.note(values, node)
        elif isinstance(node, ast.Attribute | ast.Subscript):
            self._change(node.value)

    def _pass_arguments(self, node: ast.Call) -> tuple[list[list[Any]], dict[str, list[Any]]]:
        args: list[list[Any]] = []
        for argument in node.args:
            if isinstance(argument, ast.Starred):
                for owner in self._evaluate(argument.value)[:1]:
                    args += ([one] for one in self._search.adopt(owner, _list_members(owner)))
            else:
                args.append(self._evaluate(argument))
                self._search.note(filter(changes_when_used, args[-1]), argument)
        kwargs = {}
        for keyword in node.keywords:
            values = kwargs[keyword.arg or ""] = self._evaluate(keyword.value)
            self._search.note(values if keyword.arg == "out" else filter(changes_when_used, values), keyword.value)
        return args, kwargs

    def _call(self, node: ast.Call, *, is_statement: bool) -> list[Any]:
        args, kwargs = self._pass_arguments(node)
        name = getattr(node.func, "attr", getattr(node.func, "id", None))
        if name in _CHANGING_FUNCTIONS and node.args:
            self._change(node.args[0])
        results = []
        if isinstance(node.func, ast.Attribute):
            owners = self._evaluate(node.func.value) or self._list_globals(node.func.value)
            functions = [one for owner in owners for one in self._search.get_attribute(owner, node.func.attr)]
            results = self._call_method(node, node.func, owners, is_statement=is_statement)
        else:
            functions = self._evaluate(node.func) or self._list_globals(node.func)
        return results + [one for function in functions for one in self._search.call(function, args, kwargs)]

    def _call_method(
        self, node: ast.Call, method: ast.Attribute, owners: list[Any], *, is_statement: bool
    ) -> list[Any]:
        """Note what a library's method changes. A table's ``add`` returns a new table, but a set's does not."""
        self._search.note(filter(changes_when_used, owners), method.value)
        is_in_place = any(one.arg == "inplace" and getattr(one.value, "value", True) for one in node.keywords)
        if is_in_place or (is_statement and method.attr in _CHANGING_METHODS):
            self._change(method.value)
        elif method.attr in _CHANGING_METHODS:
            self._search.note((one for one in owners if issubclass(type(one), _CONTAINERS)), method.value)
        return self._get_items(owners, node.args[0]) if method.attr == "get" and node.args else []

    def _list_globals(self, node: ast.expr) -> list[Any]:
        """Return the function or the module that an expression names, if it names one."""
        if isinstance(node, ast.Name) and node.id not in self._names:
            value = self._namespace.get(node.id)
            return [value] if type(value) in (FunctionType, ModuleType) else []
        if isinstance(node, ast.Attribute):
            owners = self._list_globals(node.value)
            return [one for owner in owners for one in self._search.get_attribute(owner, node.attr)]
        return []


def _list_distinct(values: Iterable[Any]) -> list[Any]:
    return list({id(one): one for one in values}.values())


def _has_operators_in_place(value: object) -> bool:
    return hasattr(type(value), "__iadd__") or hasattr(type(value), "__ior__")
