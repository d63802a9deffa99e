"""Check the complexity of each function.  Usage: python scripts/dev/complexity.py [--shrink]

Complexity is 1 plus a function's branches, boolean operators and comprehensions. A nested function is measured on its
own. The limit is 15, except for the functions in complexity.txt, which may not grow.

--shrink lowers or removes the entries of functions that became simpler. It never adds or raises one. When you move or
rename a listed function, edit its line.
"""

from __future__ import annotations

import argparse
import ast
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

PROJECT: Final = Path(__file__).resolve().parents[2]
EXCEPTIONS: Final = Path("scripts/dev/complexity.txt")
PACKAGES: Final = ("swarm", "rendezvous")
LIMIT: Final = 15

FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef)
BRANCHES: Final = (ast.If, ast.IfExp, ast.For, ast.AsyncFor, ast.While, ast.ExceptHandler, ast.match_case)


def count_decisions(node: ast.AST) -> int:
    """Count the decisions in a node and its descendants, without those of nested functions."""
    count = sum(count_decisions(child) for child in ast.iter_child_nodes(node) if not isinstance(child, FUNCTIONS))
    if isinstance(node, BRANCHES):
        return count + 1
    if isinstance(node, ast.BoolOp):
        return count + len(node.values) - 1
    if isinstance(node, ast.comprehension):
        return count + 1 + len(node.ifs)
    return count


def measure_functions(node: ast.AST, prefix: str = "") -> Iterator[tuple[str, int]]:
    """Yield the qualified name and the complexity of each function below a node."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, FUNCTIONS):
            yield prefix + child.name, 1 + count_decisions(child)
        if isinstance(child, (*FUNCTIONS, ast.ClassDef)):
            yield from measure_functions(child, f"{prefix}{child.name}.")
        elif not isinstance(child, ast.expr):  # an expression cannot contain a definition
            yield from measure_functions(child, prefix)


def find_complex_functions(project: Path) -> dict[str, int]:
    """Return the complexity of each function above the limit, by ``path:name``."""
    found: dict[str, int] = {}
    for package in PACKAGES:
        for path in sorted((project / package).rglob("*.py")):
            tree = ast.parse(path.read_bytes(), path)
            for name, complexity in measure_functions(tree, f"{path.relative_to(project)}:"):
                if complexity > found.get(name, LIMIT):  # a property and its setter share a name
                    found[name] = complexity
    return found


def read_exceptions(path: Path) -> dict[str, int]:
    return {name: int(allowed) for name, allowed in map(str.split, path.read_text().splitlines())}


def write_exceptions(path: Path, exceptions: dict[str, int]) -> None:
    path.write_text("".join(f"{name} {allowed}\n" for name, allowed in sorted(exceptions.items())))


def list_errors(found: dict[str, int], exceptions: dict[str, int]) -> Iterator[str]:
    for name, complexity in found.items():
        allowed = exceptions.get(name, LIMIT)
        if complexity > allowed:
            yield f"{name} has a complexity of {complexity}, above its limit of {allowed}\n       simplify or split it"
    # An entry that is too high would let its function grow again.
    for name, allowed in exceptions.items():
        if name not in found or found[name] < allowed:
            yield f"{name} no longer has a complexity of {allowed}\n       python scripts/dev/complexity.py --shrink"


def check(project: Path, *, shrink: bool = False) -> list[str]:
    """Return the project's errors, after shrinking its list of exceptions if requested."""
    found = find_complex_functions(project)
    exceptions = read_exceptions(project / EXCEPTIONS)
    if shrink:
        exceptions = {name: min(allowed, found[name]) for name, allowed in exceptions.items() if name in found}
        write_exceptions(project / EXCEPTIONS, exceptions)
    return list(list_errors(found, exceptions))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--shrink", action="store_true", help="lower or remove outdated exceptions")
    errors = check(PROJECT, shrink=parser.parse_args().shrink)
    for error in errors:
        print(f"error: {error}", file=sys.stderr)
    return int(bool(errors))


if __name__ == "__main__":
    sys.exit(main())
