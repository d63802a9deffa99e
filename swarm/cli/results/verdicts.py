"""Printing of a job's verdict."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import TYPE_CHECKING

from swarm.cli.base import print_notice, print_warning
from swarm.cli.output import adapt_advice
from swarm.crawler.outputs.verdict import BAD_RUN, BROKEN_FIELD

if TYPE_CHECKING:
    from swarm.crawler.outputs.verdict import Gap, Verdict

__all__: list[str] = []

_WARNED = (BAD_RUN, BROKEN_FIELD)


def format_gap(gap: Gap) -> Iterator[str]:
    """Yield a gap's cause, and then its example and remedy, indented."""
    yield gap.cause
    if gap.example:
        yield f"    such as {gap.example}"
    if gap.remedy:
        yield f"    {adapt_advice(gap.remedy)}"


def print_verdict(verdict: Verdict, *, has_doubts: bool = False) -> None:
    """Print a verdict to stderr, after the job's warnings. ``has_doubts`` means that a warning has questioned it."""
    for doubt in verdict.doubts:
        print_warning("\n".join(format_gap(doubt)))
    if verdict.is_complete:
        print_notice(f"{verdict}{', unless a warning above applies' if has_doubts or verdict.doubts else ''}.")
        return
    lines: list[str] = []
    for gap in verdict.gaps:  # a warning has the examples and the remedy, so its first clause is enough
        lines += [re.split(r"[;(]|: \d", gap.cause)[0].strip()] if gap.reason in _WARNED else format_gap(gap)
    print_notice("\n  ".join(["Incomplete:", *lines]))
