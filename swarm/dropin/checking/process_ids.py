"""The search for code that relies on ``os.getpid()`` being unique. A program that only records it is unaffected."""

from __future__ import annotations

import ast
import inspect
import re
import textwrap
from collections.abc import Iterable, Iterator, Sequence
from types import FunctionType
from typing import Final

__all__: list[str] = []

#: The names of functions, parameters and variables that take a seed or a path.
_NEEDS_UNIQUE: Final = re.compile(
    r"seed|rng|random|prngkey|pcg64|mt19937|philox|path|file|folder|dirs?\b|open\b|save|^to_|fix$|connect",
    re.IGNORECASE,
)
#: The functions that may get a seed or a path in any argument.
_TAKES_PATHS: Final = re.compile(r"path\.join$|^(os\.system|subprocess\.\w+)$")
#: The end of a file's name in a template.
_SUFFIX: Final = re.compile(r"\.[a-z]\w{0,6}$")


def relies_on_process_id(functions: Iterable[FunctionType]) -> bool:
    """Return whether some functions derive a seed or a file's name from the ID. Without their source, they may."""
    nodes: list[ast.AST] = []
    for function in functions:
        try:
            nodes += ast.walk(ast.parse(textwrap.dedent(inspect.getsource(function.__code__))))
        except (OSError, SyntaxError):
            if "getpid" in function.__code__.co_names:
                return True
    bindings = [binding for node in nodes for binding in _list_bindings(node)]
    bindings += _list_parameters(nodes)
    derived = _find_derived(bindings)
    uses = [*bindings, *(use for node in nodes for use in _list_arguments(node))]
    if any(_NEEDS_UNIQUE.search(name) and _mentions(value, derived) for name, value in uses):
        return True
    return any(_mentions(name, derived) for node in nodes if (name := _find_file_name(node)))


def _find_derived(bindings: Sequence[tuple[str, ast.expr]]) -> set[str]:
    derived = {"getpid"}
    while new := {name for name, value in bindings if name not in derived and _mentions(value, derived)}:
        derived |= new
    return derived


def _list_bindings(node: ast.AST) -> Iterator[tuple[str, ast.expr]]:
    """Yield the names that stand for an expression. A function stands for a result that is not a record."""
    match node:
        case ast.Assign(targets, value):
            yield from ((name, value) for target in targets for name in _list_targets(target))
        case ast.AugAssign(target, _, value) | ast.AnnAssign(target, _, ast.expr() as value):
            yield from ((name, value) for name in _list_targets(target))
        case ast.FunctionDef(name):
            for child in ast.walk(node):
                if isinstance(child, ast.Return) and child.value and not isinstance(child.value, ast.Tuple | ast.Dict):
                    yield name, child.value


def _list_parameters(nodes: Sequence[ast.AST]) -> Iterator[tuple[str, ast.expr]]:
    """Yield the arguments that the functions pass to each other, with the names of their parameters."""
    definitions = {node.name: node for node in nodes if isinstance(node, ast.FunctionDef)}
    for node in nodes:
        if isinstance(node, ast.Call) and (definition := definitions.get(_get_name(node.func))):
            names = [one.arg for one in definition.args.args if one.arg not in ("self", "cls")]
            yield from zip(names, node.args, strict=False)
            yield from ((keyword.arg, keyword.value) for keyword in node.keywords if keyword.arg)


def _list_targets(target: ast.expr) -> list[str]:
    if isinstance(target, ast.Tuple):
        return [name for element in target.elts for name in _list_targets(element)]
    return list(filter(None, [_get_name(target)]))


def _list_arguments(node: ast.AST) -> Iterator[tuple[str, ast.expr]]:
    """Yield a call's first argument with the function's name, and the other arguments with their keywords."""
    if isinstance(node, ast.Call):
        yield from ((_get_name(node.func), argument) for argument in node.args[:1])
        yield from ((keyword.arg or "", keyword.value) for keyword in node.keywords)
        if _TAKES_PATHS.search(ast.unparse(node.func)):
            yield from (("path", argument) for argument in node.args)


def _find_file_name(node: ast.AST) -> ast.expr | None:
    if not isinstance(node, ast.JoinedStr | ast.BinOp):
        return None
    if isinstance(node, ast.BinOp) and isinstance(node.op, ast.Div):  # pathlib
        return node.right
    parts = node.values[-1:] if isinstance(node, ast.JoinedStr) else (node.left, node.right)
    return node if any(isinstance(part, ast.Constant) and _SUFFIX.search(str(part.value)) for part in parts) else None


def _mentions(node: ast.AST, names: set[str]) -> bool:
    if isinstance(node, ast.Call) and _get_name(node.func) == "Process":  # psutil only looks it up
        return False
    return _get_name(node) in names or any(_mentions(child, names) for child in ast.iter_child_nodes(node))


def _get_name(node: ast.AST) -> str:
    return node.id if isinstance(node, ast.Name) else node.attr if isinstance(node, ast.Attribute) else ""
