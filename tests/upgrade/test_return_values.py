"""Released functions and properties keep their return types, which the snapshots of the API record."""

from __future__ import annotations

import ast
import collections
import contextlib
from collections.abc import Mapping, Set
from pathlib import Path
from pkgutil import resolve_name

import pytest

from scripts.dev.api_snapshot import format_return_type
from swarm.crawler.extract.html_tree import HtmlPage
from tests.upgrade.test_api import RELEASES, read_snapshot

REVIEWED = Path(__file__).with_name("changed_return_types.txt")
#: No caller can rely on such a value.
UNSPECIFIED = ("None", "Any", "Awaitable[None]", "Awaitable[Any]")
HOW_TO_FIX = f"""
Restore the released type. If every use of it still works with the new one, add the line to {REVIEWED.name}.
Do not regenerate the snapshot."""


def list_alternatives(node: ast.expr) -> list[ast.expr]:
    if isinstance(node, ast.BinOp):
        return [*list_alternatives(node.left), *list_alternatives(node.right)]
    return [node]


def is_compatible(released: ast.expr, current: ast.expr, renamed: Mapping[str, Set[str]]) -> bool:
    """Return whether a type is the released one, apart from renamed classes and alternatives that it no longer has."""
    if isinstance(released, ast.BinOp) or isinstance(current, ast.BinOp):
        olds = list_alternatives(released)
        return all(any(is_compatible(old, new, renamed) for old in olds) for new in list_alternatives(current))
    match released, current:
        case ast.Subscript(), ast.Subscript():
            pairs = [(released.value, current.value), (released.slice, current.slice)]
        case (ast.Tuple(), ast.Tuple()) | (ast.List(), ast.List()) if len(released.elts) == len(current.elts):
            pairs = list(zip(released.elts, current.elts, strict=True))
        case _:
            old = ast.unparse(released)
            return ast.unparse(current) in (old, *renamed.get(old, ()))
    return all(is_compatible(old, new, renamed) for old, new in pairs)


def has_changed(released: str, current: str, renamed: Mapping[str, Set[str]]) -> bool:
    if released in UNSPECIFIED:
        return released.startswith("Awaitable") != current.startswith("Awaitable")
    return not is_compatible(ast.parse(released, mode="eval").body, ast.parse(current, mode="eval").body, renamed)


def list_current_names(release: str) -> Mapping[str, Set[str]]:
    """Map the name of each of a release's classes to its names today. Several modules may use the same name."""
    names = collections.defaultdict(set)
    for entry in read_snapshot(release, "python"):
        path = entry.partition("(")[0]
        name = path.partition(":")[2]
        if name[:1].isupper() and "." not in name:
            with contextlib.suppress(ImportError, AttributeError):
                names[name].add(resolve_name(path).__name__)
    return names


def find_changes(release: str) -> set[str]:
    renamed = list_current_names(release)
    changes = set()
    for entry in read_snapshot(release, "returns"):
        name, _, released = entry.partition(" ")
        try:
            current = format_return_type(resolve_name(name))
        except (ImportError, AttributeError):  # test_api.py reports missing names
            continue
        if current is None or current == released:  # a property may have become a field
            continue
        if has_changed(released, current, renamed):
            changes.add(f"{name}: {released} -> {current}")
    return changes


@pytest.mark.slow
def test_released_return_types_are_kept():
    changes = {change for release in RELEASES for change in find_changes(release)}
    reviewed = {line for line in REVIEWED.read_text().splitlines() if line and not line.startswith("#")}
    if changes - reviewed:
        pytest.fail("\n".join([*sorted(changes - reviewed), HOW_TO_FIX]), pytrace=False)
    assert reviewed <= changes, f"remove the restored types from {REVIEWED.name}"


@pytest.mark.parametrize(
    ("released", "current", "is_change"),
    [
        ("str", "tuple[str, int]", True),
        ("str", "str | None", True),
        ("str", "Awaitable[str]", True),
        ("list[Row]", "Iterator[Row]", True),
        ("dict[str, Row]", "dict[str, int]", True),
        ("tuple[str, int]", "tuple[str, int, int]", True),
        ("str | None", "str", False),
        ("list[Row | None]", "list[None | Record]", False),
        ("None", "Awaitable[None]", True),
        ("None", "int", False),
    ],
)
def test_changed_return_types_are_detected(released, current, is_change):
    assert has_changed(released, current, {"Row": {"Record"}}) == is_change


def test_take_text_returns_a_string():
    assert HtmlPage("<p>Green tea</p><script>hidden()</script>").take_text() == "Green tea"
