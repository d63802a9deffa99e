"""Formatting of command output as JSON and short summaries. Results go to stdout and messages to stderr."""

from __future__ import annotations

import contextlib
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any, Final

import click
import msgspec
import orjson

from swarm.cli.base import is_logged_in
from swarm.client.jobs.remedies import Remedy, RemedyStep, format_remedy
from swarm.model import Status
from swarm.system.text.terminal import wrap

if TYPE_CHECKING:
    from swarm.wire import JobView

STATUS_ORDER: Final = (
    *(Status.COMPLETED, Status.FAILED, Status.CANCELLED),
    *(Status.ACTIVE, Status.PENDING, Status.WAITING),
)


def print_json(value: Any) -> None:
    """Print one indented JSON document."""
    click.echo(orjson.dumps(msgspec.to_builtins(value), option=orjson.OPT_INDENT_2).decode())


def print_json_lines(values: Iterable[Any]) -> None:
    """Print one JSON document per line."""
    for value in values:
        click.echo(orjson.dumps(msgspec.to_builtins(value)).decode())


@contextlib.contextmanager
def show_live(display: AbstractContextManager[object]) -> Iterator[None]:
    """Show a live display of rich. It replaces stderr with a stream that obeys escape sequences, so wrap that too."""
    with display, contextlib.redirect_stderr(wrap(sys.stderr)):
        yield


def counts_text(view: JobView) -> str:
    """Format a job's task counts, as in ``20 completed, 1 failed, 3 active``."""
    counts: dict[str, int] = {status: view.counts.get(status, 0) for status in STATUS_ORDER}
    counts |= {"failed": counts["failed"] - view.opted_out, "opted out": view.opted_out}
    parts = [f"{count} {status}" for status, count in counts.items() if count]
    text = "paused: " * view.is_paused + (", ".join(parts) or "no tasks")
    if view.is_open:
        return f"{text}, open"
    if view.abandoned_at is not None:
        return f"{text}, abandoned"
    return text


def broken_text(view: JobView) -> str:
    """Format a job's warnings as a suffix, as in ``; broken fields: price, stock``."""
    from swarm.wire.jobs import PARTLY_IMPORTED

    if any(warning.field == PARTLY_IMPORTED for warning in view.warnings):
        return "; incomplete import"
    if any(warning.is_bad_run for warning in view.warnings):
        return "; bad run"
    fields = ", ".join(warning.field for warning in view.warnings)
    budget = "; stopped at its budget" if view.done and view.crawl and "budget" in view.crawl.left_out else ""
    repaired = ", ".join(repair.field for repair in view.repairs if repair.job == view.id).replace("_each", "--each")
    return budget + (f"; repaired: {repaired}" if repaired else "") + (f"; broken fields: {fields}" if fields else "")


def format_advice(remedy: Remedy) -> str:
    """Word a remedy for the command line. In a swarm, only the operator can allow private addresses."""
    if is_logged_in() and any(isinstance(step, RemedyStep) and "allow-private" in step.options for step in remedy):
        return f"start the root and workers with {format_remedy(remedy[1:])}"
    return format_remedy(remedy)


def format_time(at: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(at)) + f".{at % 1:.3f}"[2:]
