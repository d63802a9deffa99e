"""What a project's code takes from its surroundings, which a worker does not have."""

from __future__ import annotations

import ast
import glob
import os
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import Final

from swarm.functions.resources import GPU_VARIABLE, THREAD_VARIABLES

__all__: list[str] = []

#: The names through which Python, argparse and optparse read the command line.
_ARGUMENT_READERS: Final = frozenset({"argv", "parse_args", "parse_known_args"})
#: Unlike ``open``, these do not fail if a file is missing.
_FILE_TESTS: Final = frozenset({"exists", "isfile", "is_file", "isdir", "is_dir", "glob", "iglob", "rglob"})
#: Workers set their own.
_MACHINE_VARIABLES: Final = frozenset({"HOME", "LANG", "PATH", "TMPDIR", "USER", GPU_VARIABLE, *THREAD_VARIABLES})


def reads_command_line(nodes: Iterable[ast.AST]) -> bool:
    return any(_get_name(node) in _ARGUMENT_READERS for node in nodes)


def list_warnings(nodes: Collection[ast.AST], sent: Collection[Path]) -> Iterator[str]:
    """Yield a warning for each variable and file whose absence could change a result without an error."""
    for name in _list_variables(nodes):
        yield f"The code reads the variable {name}, which is not sent.\nPass its value as an argument."
    for name in _list_optional_files(nodes, sent):
        yield f"The code looks for {name}, which is not sent.\nTo send it, use Pool(include=[...])."


def _list_variables(nodes: Iterable[ast.AST]) -> list[str]:
    """Return the environment variables that some code reads, and that are set here."""
    read: set[object] = set()
    written: set[object] = set()
    for node in nodes:
        match node:
            case ast.Subscript(value=owner, slice=ast.Constant(value=name)) if _get_name(owner) == "environ":
                (read if isinstance(node.ctx, ast.Load) else written).add(name)
            case ast.Call(func=function, args=[ast.Constant(value=name), *_]):
                if _get_name(function) == "getenv" or ast.unparse(function).endswith("environ.get"):
                    read.add(name)
    return sorted(name for name in os.environ if name in read - written - _MACHINE_VARIABLES)


def _list_optional_files(nodes: Iterable[ast.AST], sent: Collection[Path]) -> list[str]:
    """Return the relative paths and patterns that some code looks for, and that it finds only here."""
    names = {name for name in map(_get_tested_name, nodes) if name and name.isprintable() and not os.path.isabs(name)}
    covered = {str(path) for file in sent for path in (file, *file.parents)}
    return sorted(name for name in names if not covered.issuperset(map(os.path.normpath, glob.iglob(name))))


def _get_tested_name(node: ast.AST) -> str | None:
    """Return the name in ``os.path.exists("a")``, ``glob.glob("a")`` or ``Path("a").exists()``."""
    if not (isinstance(node, ast.Call) and _get_name(node.func) in _FILE_TESTS):
        return None
    match node:
        case ast.Call(func=ast.Attribute(value=ast.Call(args=[ast.Constant(value=str(name))]))):
            return name
        case ast.Call(func=function, args=[ast.Constant(value=str(name)), *_]):
            return name if ast.unparse(function).rpartition(".")[0] in ("", "glob", "os.path") else None
    return None


def _get_name(node: ast.AST) -> str | None:
    return getattr(node, "id", None) or getattr(node, "attr", None)
