"""The search of source code for the ways in which it uses names such as ``plt.rcParams``."""

from __future__ import annotations

import ast
import contextlib
import enum
import functools
import linecache
import sys
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any, Final, NamedTuple

from swarm.dropin.pickles.script import CHANGING_METHODS

__all__: list[str] = []

#: The file name of a program that follows ``-c``.
COMMAND: Final = "<string>"
_FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)


class Action(enum.Enum):
    READ = enum.auto()
    CALL = enum.auto()
    #: It is bound to another object.
    ASSIGN = enum.auto()
    #: Its object is changed in place.
    CHANGE = enum.auto()


class Use(NamedTuple):
    """An occurrence of a dotted name.

    Attributes:
        is_imported: The path starts with a module's name, instead of with a global.
        function: The outermost function or class around it, or "" at the top level.
        argument_count: The number of positional arguments of a call whose result is discarded, or else None.
    """

    path: tuple[str, ...]
    action: Action
    is_imported: bool
    line: int
    function: str
    argument_count: int | None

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
    uses = (
        _describe(node, statement, imports, function)
        for statement, function in statements
        for child in ast.iter_child_nodes(statement)
        for node in (child.elts if isinstance(child, ast.Tuple) else (child,))
    )
    return [use for use in uses if use is not None and use.action is not Action.READ]


@functools.lru_cache(maxsize=1000)
def list_function_uses(code: CodeType) -> list[Use]:
    """Return a function's uses of globals and of modules. There are none if its source is missing."""
    local = {*code.co_varnames, *code.co_cellvars, *code.co_freevars}
    uses: list[Use] = []
    for node in _index_functions(code.co_filename).get(code.co_firstlineno, ()):
        imports = _list_imports(ast.walk(node))
        declared = {name for one in ast.walk(node) if isinstance(one, ast.Global) for name in one.names}
        body = node.body if isinstance(node.body, list) else [node.body]
        for use in filter(None, (_describe(one, node, imports, "") for part in body for one in ast.walk(part))):
            is_local = use.path[0] in local or (use.action is Action.ASSIGN and len(use.path) == 1)
            if use.is_imported or use.path[0] in declared or not is_local:
                uses.append(use)
    return uses


def _parse(file: str) -> ast.Module:
    source: str | bytes = ""
    if file == COMMAND and sys.argv[:1] == ["-c"]:
        source = sys.orig_argv[-len(sys.argv)]
    else:
        try:
            source = Path(file).read_bytes()
        except (OSError, ValueError):  # a notebook keeps its cells here
            source = "".join(linecache.getlines(file))
    with contextlib.suppress(SyntaxError, ValueError, RecursionError):
        return ast.parse(source)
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


def _describe(node: ast.AST, parent: ast.AST, imports: Mapping[str, tuple[str, ...]], function: str) -> Use | None:
    if not isinstance(node, ast.Name | ast.Attribute | ast.Subscript | ast.Call):
        return None
    path, action = _classify(node)
    if not path:
        return None
    is_imported = path[0] in imports and (len(path) > 1 or action is not Action.ASSIGN)
    if is_imported:
        path = (*imports[path[0]], *path[1:])
    count = None
    if isinstance(node, ast.Call) and isinstance(parent, ast.Expr):
        count = len(node.args)
    return Use(path, action, is_imported, node.lineno, function, count)


def _classify(node: ast.Name | ast.Attribute | ast.Subscript | ast.Call) -> tuple[tuple[str, ...], Action]:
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
