"""Printing of a job's verdict."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from swarm.crawler.outputs.verdict import BAD_RUN, BROKEN_FIELD
from swarm.formatting.terminal import fit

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
        yield f"    {gap.remedy}"


def print_verdict(verdict: Verdict, *, has_doubts: bool = False) -> None:
    """Print a verdict to stderr, after the job's warnings. ``has_doubts`` means that a warning has questioned it."""
    for doubt in verdict.doubts:
        click.echo(fit("warning: " + "\n".join(format_gap(doubt)), sys.stderr), err=True)
    if verdict.is_complete:
        click.echo(f"{verdict}{', unless a warning above applies' if has_doubts or verdict.doubts else ''}.", err=True)
        return
    lines: list[str] = []
    for gap in verdict.gaps:  # a warning has the examples and the remedy, so its first clause is enough
        lines += [re.split(r"[;(]|: \d", gap.cause)[0].strip()] if gap.reason in _WARNED else format_gap(gap)
    click.echo(fit("\n  ".join(["Incomplete:", *lines]), sys.stderr), err=True)
