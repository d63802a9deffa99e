"""Counts with their nouns."""

from collections.abc import Mapping, Sequence
from typing import Final

from swarm.system.text.terminal import escape_line

MAX_NAMES: Final = 3


def number_of(count: int, noun: str, *, grouped: bool = False) -> str:
    """Format a count with its noun, as in ``1 task`` or ``2 tasks``, or if ``grouped``, ``2,000 tasks``."""
    return f"{count:{',' if grouped else ''}} {noun}{'' if count == 1 else 's'}"


def list_names(names: Sequence[str]) -> str:
    """Join a few names, as in ``a and b`` or ``a, b, c and 5 more``."""
    *first, last = names if len(names) <= MAX_NAMES else [*names[:MAX_NAMES], f"{len(names) - MAX_NAMES:,} more"]
    return f"{', '.join(first)} and {last}" if first else last


def format_counts(counts: Mapping[str, int]) -> str:
    """List the first few counts by name, as in ``attic (12) and cellar (1)``."""
    return list_names([f"{name} ({count:,})" for name, count in counts.items()]) if counts else ""


def format_list(heading: str, items: Sequence[str], limit: int = 50) -> str:
    """Return a heading with an indented line for each of the first items, which may have any characters."""
    lines = [heading, *map(escape_line, items[:limit])]
    if len(items) > limit:
        lines.append(f"and {len(items) - limit:,} more")
    return "\n  ".join(lines)
