"""The extraction options of ``try``, ``crawl``, ``submit`` and ``parse``."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import IO, Any, Final, TypeVar

import click
import orjson

from swarm.cli.base import is_logged_in
from swarm.errors import ConfigurationError, MalformedInput

__all__ = ["extraction_options", "report_invalid_rows", "split_pairs", "task_spec", "valid_rows"]

Decorated = TypeVar("Decorated", bound=Callable[..., Any])

#: The ``Context.meta`` key that collects whole-page fields, such as ``--markdown``, during option parsing.
_PAGE_FIELDS_KEY: Final = "swarm.cli.options.extraction.whole"
#: The pseudo-element at the end of a CSS selector.
_PSEUDO_ELEMENT: Final = re.compile(r"::(?:text|attr\([^()]*\))(?=\s*(?:,|$))")


def extraction_options(command: Decorated) -> Decorated:
    """Add the extraction options to a command."""
    for option in reversed(OPTIONS):
        command = option(command)
    return command


def _add_field(context: click.Context, option: click.Parameter, is_set: bool) -> None:
    """Translate a flag such as ``--links`` to ``--extract links=links:``."""
    if is_set:
        context.meta.setdefault(_PAGE_FIELDS_KEY, []).append(f"{option.name}={option.name}:")


def _append_page_fields(context: click.Context, _: click.Parameter, fields: tuple[str, ...]) -> tuple[str, ...]:
    return (*fields, *context.meta.get(_PAGE_FIELDS_KEY, ()))


def _read_schema(_: click.Context, option: click.Parameter, file: IO[bytes] | None) -> dict[str, Any] | None:
    if file is None:
        return None
    from swarm.extract.row_schema import read_schema

    with file:
        text = file.read()
    try:
        schema = orjson.loads(text)
        if not isinstance(schema, dict):
            raise MalformedInput("the schema must be a JSON object")
        read_schema(schema)
    except (orjson.JSONDecodeError, MalformedInput) as exc:
        raise ConfigurationError(
            f"--{option.name} {file.name}: {exc}",
            hint='example: {"properties": {"price": {"type": "number"}}, "required": ["price"]}',
        ) from exc
    return schema


def _page_field_option(name: str, text: str) -> Callable[[Decorated], Decorated]:
    return click.option(f"--{name}", is_flag=True, is_eager=True, expose_value=False, callback=_add_field, help=text)


OPTIONS: Final = (
    click.option(
        "--extract",
        "-e",
        multiple=True,
        callback=_append_page_fields,
        metavar="NAME=SELECTOR",
        help="Extract a field with a CSS or XPath selector. For example: h1::text (direct text), 'h1 text:' "
        "(all nested text), '.price number:' (a number), a::attr(href) (an attribute), "
        "json:items[0].name (a value in a JSON response).",
    ),
    _page_field_option("markdown", "Extract the main text as Markdown."),
    _page_field_option("jsonld", "Extract the page's JSON-LD data."),
    _page_field_option("links", "Extract the page's links (url, text and rel)."),
    click.option(
        "--each", metavar="SELECTOR", help="Produce one row per matching element. Field selectors are relative to it."
    ),
    click.option(
        "--require",
        multiple=True,
        metavar="NAME",
        help="Require this field. `crawl` skips pages without it; `submit` marks them as failed.",
    ),
    click.option(
        "--schema",
        type=click.File("rb"),
        callback=_read_schema,
        metavar="FILE",
        help="Validate rows against this JSON Schema. Invalid rows are reported separately, with the reason.",
    ),
)


def task_spec(
    extract: Iterable[str],
    each: str | None,
    require: Iterable[str],
    spec: str | None,
    schema: Mapping[str, Any] | None = None,
    *,
    here: bool = False,
) -> dict[str, Any]:
    """Build a task spec from the options. Set ``here`` if this process will parse the pages itself."""
    result: dict[str, Any] = {}
    if spec is not None:
        try:
            result = orjson.loads(spec)
        except orjson.JSONDecodeError as exc:
            raise ConfigurationError(f"--spec is not valid JSON: {exc}") from exc
        if not isinstance(result, dict):
            raise ConfigurationError("--spec must be a JSON object", hint="example: --spec '{\"sleep_s\": 1}'")
    fields = dict(split_pairs("--extract", extract, example="title=h1::text"))
    if reserved := [name for name in fields if name.startswith("_")]:
        raise ConfigurationError(
            f"--extract {reserved[0]}: names that start with _ are reserved for columns such as _url and _reason",
            hint=f"example: --extract {reserved[0].lstrip('_') or 'title'}={fields[reserved[0]]}",
        )
    if fields:
        result["extract"] = fields
    if (each or require or schema) and not fields:
        option = "--each" if each else "--require" if require else "--schema"
        raise ConfigurationError(f"{option} requires --extract", hint="example: --extract title=h1::text")
    if each and (pseudo := _PSEUDO_ELEMENT.search(each)):
        raise ConfigurationError(
            f"--each {each}: the selector must match elements, not {pseudo.group()}",
            hint=f"to get each element's text, use: --each {_PSEUDO_ELEMENT.sub('', each).strip() or '*'!r} -e "
            "text='normalize-space(.)'",
        )
    if fields:
        _check_selectors(fields, each)
        if here or not is_logged_in():
            from swarm.extract.fields import check_dependencies

            check_dependencies(fields.values())
    if each:
        result["each"] = each
    if unknown := [name for name in require if name not in fields]:
        raise ConfigurationError(
            f"--require {unknown[0]} is not an extracted field", hint=f"available fields: {', '.join(fields)}"
        )
    if require:
        result["require"] = list(require)
    if schema:
        result["schema"] = schema
    return result


def valid_rows(rows: Iterable[dict[str, Any]], broken: list[str]) -> Iterator[dict[str, Any]]:
    """Yield the rows that are not failures, and append a message to ``broken`` for each schema violation."""
    from swarm.extract.row_schema import SCHEMA_VIOLATION

    for row in rows:
        if "_reason" not in row:
            yield row
        elif row["_reason"] == SCHEMA_VIOLATION:
            broken.append(f"{row['_url']}: {row.get('_detail')}")


def report_invalid_rows(broken: Sequence[str], hint: str = "") -> None:
    """Print the number of rows that failed schema validation, and the first error."""
    if broken:
        from swarm.cli.output import number_of

        click.echo(f"{number_of(len(broken), 'row')} failed schema validation, such as {broken[0]}{hint}", err=True)


def split_pairs(option: str, pairs: Iterable[str], *, example: str) -> Iterator[tuple[str, str]]:
    """Parse ``NAME=VALUE`` options, rejecting duplicate names."""
    seen = set()
    for pair in pairs:
        name, equals, value = pair.partition("=")
        if not (name and equals and value):
            raise ConfigurationError(f"{option} {pair}: expected NAME=VALUE", hint=f"example: {option} {example}")
        if name in seen:
            raise ConfigurationError(f"{option}: {name} is given twice")
        seen.add(name)
        yield name, value


def _check_selectors(fields: Mapping[str, str], each: str | None) -> None:
    """Reject invalid selectors early, because they would fail every task of the job."""
    from swarm.extract.parse import check_selectors

    try:
        check_selectors(fields, each=each)
    except MalformedInput as exc:
        raise ConfigurationError(
            f"--extract: {exc}",
            hint="use XPath, or CSS such as title=h1::text ('title=h1 text:' includes nested text)",
        ) from exc
