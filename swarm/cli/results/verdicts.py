"""Printing of a job's verdict."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from swarm.cli.output import find_advice
from swarm.crawler.outputs.verdict import BAD_RUN, BROKEN_FIELD
from swarm.formatting.terminal import fit

if TYPE_CHECKING:
    from swarm.crawler.outputs.verdict import Gap, Verdict

__all__: list[str] = []

#: The causes of gaps for which the command has printed a detailed warning.
_WARNED = {BAD_RUN: "the run is bad; see the warning above", BROKEN_FIELD: "a field broke; see the warning above"}


def format_gap(gap: Gap) -> Iterator[str]:
    """Yield a gap's cause, and then its example and remedy, indented."""
    yield gap.cause
    if gap.example:
        yield f"    such as {gap.example}"
    if remedy := find_advice(gap.reason, gap.example) or gap.remedy:
        yield f"    {remedy}"


def print_verdict(verdict: Verdict) -> None:
    """Print a verdict to stderr. The job's warnings must have been printed."""
    if verdict.is_complete:
        click.echo(f"{verdict}.", err=True)
        return
    lines = [line for gap in verdict.gaps if gap.reason not in _WARNED for line in format_gap(gap)]
    lines += [text for reason, text in _WARNED.items() if any(gap.reason == reason for gap in verdict.gaps)]
    click.echo(fit("\n  ".join(["Incomplete:", *lines]), sys.stderr), err=True)
