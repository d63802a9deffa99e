"""``--output`` and its kin: the options by which commands are told where rows go, and with which of our columns."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, TypeVar

import click

from swarm.errors import ConfigurationError
from swarm.outputs.formats import FORMATS
from swarm.outputs.target import DATABASES, SHAPES, TABLE, Target, read_target

__all__ = ["output_options", "target_of", "without_ids"]

Decorated = TypeVar("Decorated", bound=Callable[..., Any])

#: By which other commands find what a row is of.
IDS: Final = frozenset({"_task", "_cid"})

OPTIONS: Final = (
    click.option(
        "--output",
        "-o",
        metavar="FILE|URL",
        help="Write to a file, whose name says the format, to postgresql://HOST/DATABASE or s3://BUCKET/KEY.",
    ),
    click.option(
        "--format", "-f", "shape", type=click.Choice(SHAPES), help="[default: by the name of FILE, else jsonl]"
    ),
    click.option("--table", default=TABLE, show_default=True, metavar="NAME", help="Of a database."),
    click.option("--no-ids", is_flag=True, help="Rows without _task and _cid; not of a database."),
)


def output_options(command: Decorated) -> Decorated:
    """``--output``, ``--format``, ``--table`` and ``--no-ids``."""
    for option in reversed(OPTIONS):
        command = option(command)
    return command


def target_of(output: str | None, shape: str | None, table: str, *, no_ids: bool) -> Target | None:
    """Where rows go; None: to stdout. Refused before there is anything to write.

    Raises:
        ConfigurationError, OSError: it can't be written, or not in this format.
    """
    if output is not None:
        target = read_target(output, shape, table=table)
        if no_ids and target.shape in DATABASES:
            raise ConfigurationError(
                f"--no-ids isn't for {target.name}: a table needs them to have each row once",
                hint="leave it out; a view of the table can do without them",
            )
        return target
    is_text = shape is None or (shape in FORMATS and FORMATS[shape].encoding is not None)
    if shape not in (None, *FORMATS) or (sys.stdout.isatty() and not is_text):
        raise ConfigurationError(f"--format {shape} isn't printed", hint=f"name a file: -o pages.{shape}")
    return None


def without_ids(rows: Iterable[dict[str, Any]], no_ids: bool) -> Iterator[dict[str, Any]]:
    """The rows as ``--no-ids`` has them, where it is given."""
    for row in rows:
        yield {name: value for name, value in row.items() if name not in IDS} if no_ids else row
