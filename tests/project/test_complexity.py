"""The complexity gate."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

from scripts.dev.complexity import EXCEPTIONS, check, measure_functions


def write_project(project: Path, *, exceptions: str, **functions: int) -> None:
    """Write a module whose functions have the given complexities, and a list of exceptions."""
    (project / "swarm").mkdir()
    source = [f"def {name}(a): return {' or '.join('a' * complexity)}\n" for name, complexity in functions.items()]
    (project / "swarm/a.py").write_text("".join(source))
    (project / EXCEPTIONS).parent.mkdir(parents=True)
    (project / EXCEPTIONS).write_text(exceptions)


@pytest.mark.parametrize(
    ("body", "complexity"),
    [
        ("with a: pass", 1),
        ("if a: pass\n elif b: pass\n else: pass", 3),
        ("return a if b else c", 2),
        ("for a in b: pass\n async for a in b: pass\n while a: pass", 4),
        ("try: pass\n except A: pass\n except B: pass\n finally: pass", 3),
        ("match a:\n  case 1: pass\n  case 2: pass", 3),
        ("return a and b and c or d", 4),
        ("return [a for b in c for a in b if a]", 4),
        ("return lambda: a or b", 2),
    ],
)
def test_complexity_counts_branches_boolean_operators_and_comprehensions(body: str, complexity: int) -> None:
    assert list(measure_functions(ast.parse(f"async def f():\n {body}"))) == [("f", complexity)]


def test_methods_and_nested_functions_are_measured_separately() -> None:
    tree = ast.parse("class A:\n def f():\n  if a:\n   def g(): return a or b or c")
    assert list(measure_functions(tree)) == [("A.f", 2), ("A.f.g", 3)]


def test_gate_accepts_functions_at_their_limits(tmp_path: Path) -> None:
    write_project(tmp_path, exceptions="swarm/a.py:old 20\n", new=15, old=20)
    assert check(tmp_path) == []


@pytest.mark.parametrize("shrink", [False, True])
def test_gate_rejects_new_complex_functions_and_growth(tmp_path: Path, shrink: bool) -> None:
    write_project(tmp_path, exceptions="swarm/a.py:old 20\n", new=16, old=21)
    assert [error.splitlines()[0] for error in check(tmp_path, shrink=shrink)] == [
        "swarm/a.py:new has a complexity of 16, above its limit of 15",
        "swarm/a.py:old has a complexity of 21, above its limit of 20",
    ]
    assert (tmp_path / EXCEPTIONS).read_text() == "swarm/a.py:old 20\n"


def test_outdated_exceptions_fail_until_the_list_is_shrunk(tmp_path: Path) -> None:
    exceptions = "swarm/a.py:deleted 20\nswarm/a.py:simple 20\nswarm/a.py:simpler 20\n"
    write_project(tmp_path, exceptions=exceptions, simple=15, simpler=19)
    assert len(check(tmp_path)) == 3
    assert check(tmp_path, shrink=True) == []
    assert (tmp_path / EXCEPTIONS).read_text() == "swarm/a.py:simpler 19\n"
