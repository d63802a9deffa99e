"""The extraction options of ``parse``, and the reporting of rows that fail validation."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.cli.base import print_notice
from swarm.cli.flags import add_flags
from swarm.content.manifest import SCHEMA_VIOLATION
from swarm.system.text.counts import number_of


def extraction_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the extraction options to a command. ``--auto``, ``--links`` and the like are passed as selectors."""
    page_fields = ("markdown", "jsonld", "links")

    @functools.wraps(command)
    def wrapper(*, extract: tuple[str, ...], schema: str | None, **options: Any) -> Any:
        extract += tuple(f"{name}={name}:" for name in [*options] if name in page_fields and options.pop(name))
        values = {name: options[name] for name in ("each", "require")} | {"auto": options.pop("auto")}
        job = JobDefinition("try", (), {"extract": extract, "schema": schema, **values})
        options |= {"extract": tuple(f"{name}={text}" for name, text in job.extract.items()), "each": job.each}
        return command(schema=job.schema, **options)

    return add_flags(("extract", "each", "auto", *page_fields, "require", "schema"))(wrapper)


def valid_rows(rows: Iterable[dict[str, Any]], broken: list[str]) -> Iterator[dict[str, Any]]:
    """Yield the rows that are not failures, and append a message to ``broken`` for each schema violation."""
    for row in rows:
        if "_reason" not in row:
            yield row
        elif row["_reason"] == SCHEMA_VIOLATION:
            broken.append(f"{row['_url']}: {row.get('_detail')}")


def report_invalid_rows(broken: Sequence[str]) -> None:
    """Print the number of rows that failed schema validation, and the first error."""
    if broken:
        print_notice(f"{number_of(len(broken), 'row')} failed schema validation, such as {broken[0]}")
