"""The search of source code for the ways in which it uses names such as ``plt.rcParams``."""

from __future__ import annotations

import ast
import contextlib
import enum
import functools
import linecache
import sys
from collections.abc import Container, Iterable, Iterator, Mapping
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any, Final, NamedTuple

from swarm.apps.functions.source import walk_code

#: The file name of a program that follows ``-c``.
COMMAND: Final = "<string>"
#: The source of a value that is written out.
LITERAL: Final = ""
CHANGING_METHODS: Final = frozenset(
    {"add", "append", "appendleft", "clear", "discard", "extend", "fill", "insert", "pop", "popitem", "popleft"}
    | {"read", "remove", "reverse", "setdefault", "sort", "update"}
)
_REMOVING_METHODS: Final = ("discard", "pop", "remove")
_FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)


class Action(enum.Enum):
    READ = enum.auto()
    CALL = enum.auto()
    #: It is bound to another object.
    ASSIGN = enum.auto()
    #: Its object is changed in place.
    CHANGE = enum.auto()


class Argument(NamedTuple):
    """An argument of a call.

    Attributes:
        key: Its position or its keyword.
        use: Its dotted name, if it is only that.
        sources: The names in it.
    """

    key: int | str
    use: Use | None
    sources: frozenset[str]


class Use(NamedTuple):
    """An occurrence of a dotted name.

    Attributes:
        function: The outermost function or class around it, or "" at the top level.
        is_imported: The path starts with a module's name, instead of with a global.
        is_local: It starts with a local name.
        argument_count: The number of positional arguments of a call whose result is discarded, or else None.
        sources: The names in the value that is stored.
        is_statement: It is a decorator, or a call whose result is discarded or returned.
    """

    path: tuple[str, ...]
    action: Action
    line: int
    function: str
    is_imported: bool = False
    is_local: bool = False
    argument_count: int | None = None
    arguments: tuple[Argument, ...] = ()
    sources: frozenset[str] = frozenset()
    is_statement: bool = False
    is_decorator: bool = False

    def locate(self, namespace: Mapping[str, Any]) -> tuple[str, tuple[str, ...]]:
        """Return the last loaded module on the path, and the attributes that follow it."""
        module, path = (self.path[0], self.path[1:]) if self.is_imported else (str(namespace["__name__"]), self.path)
        while len(path) > (self.action is Action.ASSIGN):
            value = get_namespace(module).get(path[0])
            if not issubclass(type(value), ModuleType):
                break
            module = str(object.__getattribute__(value, "__dict__").get("__name__"))
            path = path[1:]
        return module, path


def get_namespace(module: str) -> Mapping[str, Any]:
    """Return a module's globals, without importing it or loading a lazy one."""
    found = sys.modules.get(module)
    return object.__getattribute__(found, "__dict__") if issubclass(type(found), ModuleType) else {}


@functools.cache
def list_file_uses(file: str) -> list[Use]:
    """Return a file's assignments and outermost calls. A project may be large, so expressions are not searched."""
    statements = list(_walk_statements(_parse(file), ""))
    imports = _list_imports(statement for statement, _ in statements)
    uses: list[Use] = []
    readers: dict[str, _Reader] = {}
    for statement, function in statements:
        reader = readers.setdefault(function, _Reader(imports, function))
        for child in ast.iter_child_nodes(statement):
            for node in child.elts if isinstance(child, ast.Tuple) else (child,):
                use = reader.describe(node, statement)
                if use is not None and use.action is not Action.READ:
                    uses += (use, *reader.expand_alias(use, readers[""]))
        reader.add_alias(statement)
    return uses


def list_function_uses(code: CodeType) -> list[Use]:
    """Return a function's uses of globals and of modules. There are none if its source is missing."""
    return [use for use in list_all_uses(code) if not use.is_local]


@functools.lru_cache(maxsize=1000)
def list_all_uses(code: CodeType) -> list[Use]:
    """Return a function's uses, including those of its parameters and other local names."""
    uses: list[Use] = []
    for node in list_definitions(code):
        nodes = list(ast.walk(node))
        declared = {name for one in nodes if isinstance(one, ast.Global) for name in one.names}
        reader = _Reader(_list_imports(nodes), "", _list_locals(code) - declared)
        body = node.body if isinstance(node.body, list) else [node.body]
        pending: list[tuple[ast.AST, ast.AST]] = [(part, node) for part in body]
        for child, parent in pending:
            pending += ((one, child) for one in ast.iter_child_nodes(child))
            reader.add_alias(child)
            if use := reader.describe(child, parent):
                uses += (use, *reader.expand_alias(use, reader))
    return uses


def list_changed_names(statement: ast.stmt) -> Iterator[str]:
    """Yield the globals that a statement declares, and each name on the path to an object that it changes."""
    for node in ast.walk(statement):
        if isinstance(node, ast.Global):
            yield from node.names
        elif isinstance(node, ast.Attribute | ast.Subscript | ast.Call):
            path, action = _classify(node)
            if action in (Action.ASSIGN, Action.CHANGE):
                yield from path


def list_definitions(code: CodeType) -> list[ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda]:
    """Return the functions that start on the line of some code. There are none if its source is missing."""
    return _index_functions(code.co_filename).get(code.co_firstlineno, [])


def _list_locals(code: CodeType) -> set[str]:
    """Return the local names of a function, and those of the functions within it."""
    return {name for one in walk_code(code) for name in (*one.co_varnames, *one.co_cellvars, *one.co_freevars)}


class _Reader:
    """The describer of the uses in one scope.

    Args:
        imports: The path for which each imported name stands.
        function: See ``Use``.
        local: The names that are not globals.
    """

    def __init__(self, imports: Mapping[str, tuple[str, ...]], function: str, local: Container[str] = ()) -> None:
        self._imports: Final = imports
        self._function: Final = function
        self._local: Final = local
        self._aliases: Final[dict[str, Use]] = {}

    def describe(self, node: ast.AST, parent: ast.AST) -> Use | None:
        if not isinstance(node, ast.Name | ast.Attribute | ast.Subscript | ast.Call):
            return None
        path, action = _classify(node)
        if not path:
            return None
        use = self._start_use(path, action, node.lineno)
        is_decorator = node in getattr(parent, "decorator_list", ())
        if not isinstance(node, ast.Call):
            if is_decorator:
                passed = (Argument(0, None, frozenset()),)
                return use._replace(action=Action.CALL, arguments=passed, is_statement=True, is_decorator=True)
            return use if action is Action.READ else use._replace(sources=_list_sources(getattr(parent, "value", None)))
        values: list[tuple[int | str, ast.expr]] = list(enumerate(node.args))
        values += ((one.arg or "", one.value) for one in node.keywords)
        arguments = tuple(Argument(key, self._name(value), _list_sources(value)) for key, value in values)
        is_removal = getattr(node.func, "attr", None) in _REMOVING_METHODS
        return use._replace(
            argument_count=len(node.args) if isinstance(parent, ast.Expr) else None,
            arguments=arguments,
            sources=frozenset().union(*(one.sources for one in arguments if not is_removal)),
            is_statement=is_decorator or isinstance(parent, ast.Expr | ast.Return),
            is_decorator=is_decorator,
        )

    def add_alias(self, statement: ast.AST) -> None:
        """Note a statement such as ``options = library.options``, or one that ends the effect of that."""
        match statement:
            case ast.Assign([ast.Name(name)], value):
                original = self._name(value)
                if original is None:
                    self._aliases.pop(name, None)
                else:
                    self._aliases[name] = next(self._expand(original, self), original)

    def expand_alias(self, use: Use, outer: _Reader) -> Iterator[Use]:
        """Yield a change or a call again, under the name for which its first name is an alias."""
        if use.action is not Action.READ and (use.action is not Action.ASSIGN or len(use.path) > 1):
            yield from self._expand(use, outer)

    def _expand(self, use: Use, outer: _Reader) -> Iterator[Use]:
        original = self._aliases.get(use.path[0]) or outer._aliases.get(use.path[0])
        if original is not None and not use.is_imported:
            path = (*original.path, *use.path[1:])
            yield use._replace(path=path, is_imported=original.is_imported, is_local=original.is_local)

    def _name(self, node: ast.expr) -> Use | None:
        """Return the use of an expression that is only a dotted name."""
        path, has_item = _read_path(node)
        return self._start_use(path, Action.READ, node.lineno) if path and not has_item else None

    def _start_use(self, path: tuple[str, ...], action: Action, line: int) -> Use:
        if path[0] in self._imports and (len(path) > 1 or action is not Action.ASSIGN):
            return Use((*self._imports[path[0]], *path[1:]), action, line, self._function, is_imported=True)
        return Use(path, action, line, self._function, is_local=path[0] in self._local)


def read_source(file: str) -> str | bytes:
    if file == COMMAND and sys.argv[:1] == ["-c"]:
        return sys.orig_argv[-len(sys.argv)]
    try:
        return Path(file).read_bytes()
    except (OSError, ValueError):  # a notebook keeps its cells here
        return "".join(linecache.getlines(file))


def _parse(file: str) -> ast.Module:
    with contextlib.suppress(SyntaxError, ValueError, RecursionError):
        return ast.parse(read_source(file))
    return ast.Module([], [])


@functools.lru_cache(maxsize=32)
def _index_functions(file: str) -> Mapping[int, list[ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda]]:
    """Return a file's functions by their first lines, which include their decorators."""
    functions: dict[int, list[ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda]] = {}
    for node in ast.walk(_parse(file)):
        if isinstance(node, _FUNCTIONS):
            first = min(one.lineno for one in (node, *getattr(node, "decorator_list", ())))
            functions.setdefault(first, []).append(node)
    return functions


def _list_imports(nodes: Iterable[ast.AST]) -> dict[str, tuple[str, ...]]:
    """Return the path for which each imported name stands."""
    imports: dict[str, tuple[str, ...]] = {}
    for node in nodes:
        if isinstance(node, ast.Import):
            for alias in node.names:
                package = alias.name.partition(".")[0]
                imports[alias.asname or package] = (alias.name if alias.asname else package,)
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            imports |= {alias.asname or alias.name: (node.module, alias.name) for alias in node.names}
    return imports


def _walk_statements(parent: ast.AST, function: str) -> Iterator[tuple[ast.AST, str]]:
    """Yield all nodes that are not within an expression, each with the outermost definition around it."""
    for node in ast.iter_child_nodes(parent):
        if not isinstance(node, ast.expr):
            yield node, function
            is_definition = isinstance(node, (*_FUNCTIONS, ast.ClassDef))
            yield from _walk_statements(node, function or (getattr(node, "name", "") if is_definition else ""))


def _list_sources(value: ast.AST | None) -> frozenset[str]:
    if isinstance(value, ast.Constant):
        return frozenset({LITERAL})
    return frozenset(one.id for one in (ast.walk(value) if value else ()) if isinstance(one, ast.Name))


def _classify(node: ast.Name | ast.Attribute | ast.Subscript | ast.Call) -> tuple[tuple[str, ...], Action]:
    match node:  # these objects are reached through a call
        case ast.Call(ast.Attribute(ast.Call(getter), "setLevel")):
            return (*_read_path(getter)[0], "setLevel"), Action.CALL
        case ast.Attribute(
            ast.Call(ast.Name("getcontext") | ast.Attribute(attr="getcontext") as getter), ctx=ast.Store()
        ):
            return _read_path(getter)[0], Action.CALL
    if not isinstance(node, ast.Call):
        path, has_item = _read_path(node)
        if isinstance(node.ctx, ast.Load):
            return path, Action.READ
        return path, Action.CHANGE if has_item else Action.ASSIGN
    match node:
        case ast.Call(ast.Name("setattr"), [owner, ast.Constant(str(name)), _]):
            return _classify(ast.Attribute(owner, name, ast.Store()))
        case ast.Call(ast.Attribute(owner, method)) if method in CHANGING_METHODS:
            return _read_path(owner)[0], Action.CHANGE
    path, has_item = _read_path(node.func)
    return path, Action.READ if has_item else Action.CALL


def _read_path(node: ast.expr) -> tuple[tuple[str, ...], bool]:
    """Return the names before an expression's first subscript, and whether it has one."""
    names: list[str] = []
    has_item = False
    while isinstance(node, ast.Attribute | ast.Subscript):
        if isinstance(node, ast.Attribute):
            names.insert(0, node.attr)
        else:
            names.clear()
            has_item = True
        node = node.value
    return ((node.id, *names) if isinstance(node, ast.Name) else ()), has_item
