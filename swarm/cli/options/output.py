"""The options that select where rows are written, and in which format."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final, TypeVar

from swarm.apps.crawler.outputs.formats import FORMATS
from swarm.apps.crawler.outputs.target import (
    DATABASES,
    TABLE,
    Target,
    describe_unknown_extension,
    has_markdown_field,
    read_target,
)
from swarm.cli.base import print_warning
from swarm.cli.flags import add_flags
from swarm.errors import ConfigurationError

if TYPE_CHECKING:
    from swarm.apps.crawler.jobs.definition import JobDefinition

Decorated = TypeVar("Decorated", bound=Callable[..., Any])

#: The columns that link a row to its task and result.
ID_COLUMNS: Final = frozenset({"_task", "_cid"})
#: The output options with their defaults.
NO_OUTPUT: Final[Mapping[str, Any]] = {"output": None, "output_format": None, "table": TABLE, "no_ids": False}


def output_options(command: Decorated) -> Decorated:
    """Add ``--output``, ``--format``, ``--table`` and ``--no-ids`` to a command."""
    return add_flags(("output", "output_format", "table", "no_ids"))(command)


def target_of(
    output: str | None, output_format: str | None, table: str, *, no_ids: bool, markdown: bool = False
) -> Target | None:
    """Validate the output options before any work starts, and return the target, or None for stdout.

    Raises:
        ConfigurationError, OSError: The target is not writable or does not support the format.
    """
    if output is not None:
        try:
            target = read_target(output, output_format, table=table, markdown=markdown)
        except IsADirectoryError as exc:
            hint = "name a file; a folder requires a job with --markdown, and no --format"
            raise ConfigurationError(f"{output}: {exc.strerror}", hint=hint) from exc
        if output_format is None and (warning := describe_unknown_extension(target)):
            print_warning(warning)
        if no_ids and target.format in DATABASES:
            raise ConfigurationError(
                f"--no-ids cannot be used with {target.name}: a database table needs the IDs to avoid duplicate rows",
                hint="omit the option, and create a view without those columns",
            )
        return target
    is_text = output_format is None or (output_format in FORMATS and FORMATS[output_format].encoding is not None)
    if output_format not in (None, *FORMATS) or (sys.stdout.isatty() and not is_text):
        raise ConfigurationError(
            f"--format {output_format} cannot be printed", hint=f"write it to a file: -o pages.{output_format}"
        )
    return None


def read_job_target(job: JobDefinition) -> Target | None:
    """Validate a job's output options, as ``target_of`` does."""
    markdown = has_markdown_field(job.extract)
    return target_of(job.output, job.output_format, job.table, no_ids=job.no_ids, markdown=markdown)


def without_ids(rows: Iterable[dict[str, Any]], no_ids: bool) -> Iterator[dict[str, Any]]:
    """Yield the rows, without their ID columns if ``no_ids`` is set."""
    for row in rows:
        yield {name: value for name, value in row.items() if name not in ID_COLUMNS} if no_ids else row
