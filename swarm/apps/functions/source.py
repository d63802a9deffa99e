"""What the source of a module says: its version, and what a worker would run or see differently."""

from __future__ import annotations

import ast
import dis
import functools
import hashlib
import inspect
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set
from importlib.util import decode_source
from pathlib import Path
from types import CodeType
from typing import Any, Final, TypeGuard

#: The names through which Python, argparse and optparse read the command line.
ARGUMENT_READERS: Final = frozenset({"argv", "parse_args", "parse_known_args"})
#: The version of a function whose source is not available.
UNKNOWN_VERSION: Final = "1"
_SCOPES: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef, ast.Lambda, ast.comprehension)


def read_version(function: Callable[..., Any]) -> str:
    try:
        lines, _ = inspect.findsource(inspect.unwrap(function))
        return _digest_module(tuple(lines))
    except (OSError, SyntaxError):  # it was typed at a prompt, or installed without its source
        return UNKNOWN_VERSION


def digest_file(file: Path) -> str:
    """Return a digest of a module's file, which ignores the same differences as a version."""
    data = b""
    try:
        data = file.read_bytes()
        return _digest_module(tuple(decode_source(data).splitlines(keepends=True)))
    except (OSError, SyntaxError, ValueError):  # it is compiled, or in an archive
        return hashlib.sha256(data).hexdigest()[:12]


def iter_imported_nodes(node: ast.AST) -> Iterator[ast.AST]:
    """Yield a node and those below it, except for the blocks that run only in a main module or in a type checker."""
    pending = [node]
    while pending:
        node = pending.pop()
        yield node
        if isinstance(node, ast.If) and (is_main_guard(node) or ast.unparse(node.test).endswith("TYPE_CHECKING")):
            pending += node.orelse
        else:
            pending += ast.iter_child_nodes(node)


def iter_running_nodes(modules: Iterable[ast.Module], functions: Set[str]) -> Iterator[ast.AST]:
    """Yield the nodes that may run when some modules are imported, and some of their functions are called.

    A function counts as called if its name, or that of its class, occurs in code that runs.
    """
    bodies: dict[str, list[ast.AST]] = defaultdict(list)
    pending: list[ast.AST] = [ast.Name(name) for name in functions]
    for module in modules:
        pending += _split_definitions(module.body, (), bodies)
    while pending:
        for node in iter_imported_nodes(pending.pop()):
            yield node
            if isinstance(node, ast.alias) and node.asname:
                pending.append(ast.Name(node.name))
            elif isinstance(node, ast.Name | ast.Attribute):
                pending += bodies.pop(node.id if isinstance(node, ast.Name) else node.attr, ())


def _split_definitions(
    statements: Iterable[ast.stmt], classes: tuple[str, ...], bodies: Mapping[str, list[ast.AST]]
) -> Iterator[ast.AST]:
    """Yield what runs on import, and add each function's body to ``bodies``, under its name and its classes'."""
    for statement in statements:
        if isinstance(statement, ast.ClassDef):
            yield from (*statement.decorator_list, *statement.bases)
            yield from _split_definitions(statement.body, (*classes, statement.name), bodies)
        elif isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef):
            yield from (*statement.decorator_list, *statement.args.defaults)
            for name in (*classes, statement.name):
                bodies[name].extend(statement.body)
        else:
            yield statement


def list_guarded_globals(function: Callable[..., Any], initializer: Callable[..., Any] | None = None) -> list[str]:
    """Return the globals that a function uses, and that its module sets both on import and under its main guard.

    Those that an initializer sets do not count, nor do those that still have the literal value of their import.
    """
    function = inspect.unwrap(function)
    try:
        statements = ast.parse("".join(inspect.findsource(function)[0])).body
    except (OSError, SyntaxError, TypeError):  # it may be built in
        return []
    guarded = [part for statement in statements if is_main_guard(statement) for part in statement.body]
    imported = [statement for statement in statements if not is_main_guard(statement)]
    names = _list_bound(guarded) & _list_bound(imported) & {function.__name__, *_list_globals(function, "LOAD_GLOBAL")}
    while isinstance(initializer, functools.partial):
        initializer = initializer.func
    if inspect.isfunction(initializer):
        names -= _list_globals(inspect.unwrap(initializer), "STORE_GLOBAL")
    return sorted(name for name in names if not _is_unchanged(name, function.__globals__.get(name), imported))


def _list_bound(statements: Sequence[ast.stmt]) -> set[str]:
    return list_assigned(statements) | {one.name for one in statements if isinstance(one, ast.FunctionDef)}


def _is_unchanged(name: str, value: object, statements: Sequence[ast.stmt]) -> bool:
    last = [one for one in statements if name in _list_bound([one])][-1]
    if not (isinstance(last, ast.Assign | ast.AnnAssign) and isinstance(last.value, ast.Constant)):
        return False
    return type(value) is type(last.value.value) and value == last.value.value


@functools.lru_cache(maxsize=1)
def _digest_module(lines: tuple[str, ...]) -> str:
    """Return a digest of the code that a worker runs when it imports a module. Trailing spaces are ignored."""
    kept = [line.rstrip() for line in lines]
    for statement in reversed(ast.parse("".join(lines)).body):
        if is_main_guard(statement):
            del kept[statement.lineno - 1 : statement.body[-1].end_lineno]
    return hashlib.sha256("\n".join(kept).strip().encode()).hexdigest()[:12]


def is_main_guard(statement: ast.stmt) -> TypeGuard[ast.If]:
    return isinstance(statement, ast.If) and ast.unparse(statement.test) == "__name__ == '__main__'"


def list_assigned(nodes: Iterable[ast.AST]) -> set[str]:
    names = set()
    for node in nodes:
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            names.add(node.id)
        elif not isinstance(node, _SCOPES):
            names |= list_assigned(ast.iter_child_nodes(node))
    return names


def walk_code(code: CodeType) -> Iterator[CodeType]:
    """Yield some code, and that of all functions and classes within it."""
    yield code
    for constant in code.co_consts:
        if type(constant) is CodeType:
            yield from walk_code(constant)


def _list_globals(function: Callable[..., Any], operation: str) -> set[str]:
    """Return the globals to which a function applies an operation, also through the other functions of its module."""
    namespace = function.__globals__
    uses: set[tuple[str, str]] = set()
    pending = [function.__code__]
    while pending:
        steps = [step for code in walk_code(pending.pop()) for step in dis.get_instructions(code)]
        new = {(step.opname, step.argval) for step in steps if step.opname.endswith("_GLOBAL")} - uses
        uses |= new
        functions = filter(inspect.isfunction, (namespace.get(name) for _, name in new))
        pending += [one.__code__ for one in functions if one.__globals__ is namespace]
    return {name for used, name in uses if used == operation}
