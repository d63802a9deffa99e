"""What is to be taken from pages, by the options that ``try`` and ``submit`` share."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import IO, Any, Final, TypeVar

import click
import orjson

from swarm.cli.base import is_logged_in
from swarm.errors import ConfigurationError, MalformedInput

__all__ = ["extraction_options", "fitting", "say_broken", "split_pairs", "task_spec"]

Decorated = TypeVar("Decorated", bound=Callable[..., Any])

#: Where the fields of a command that need no selector are kept while its options are read.
WHOLE: Final = "swarm.cli.options.extraction.whole"
#: What a CSS selector takes of the elements that it finds.
TAKEN: Final = re.compile(r"::(?:text|attr\([^()]*\))(?=\s*(?:,|$))")


def extraction_options(command: Decorated) -> Decorated:
    """``--extract``, ``--each``, ``--require``, and a flag for each field that needs no selector."""
    for option in reversed(OPTIONS):
        command = option(command)
    return command


def _add_field(context: click.Context, option: click.Parameter, is_wanted: bool) -> None:
    """``--links`` is ``--extract links=links:``."""
    if is_wanted:
        context.meta.setdefault(WHOLE, []).append(f"{option.name}={option.name}:")


def _with_whole(context: click.Context, _: click.Parameter, given: tuple[str, ...]) -> tuple[str, ...]:
    return (*given, *context.meta.get(WHOLE, ()))


def _read_schema(_: click.Context, option: click.Parameter, file: IO[bytes] | None) -> dict[str, Any] | None:
    if file is None:
        return None
    from swarm.extract.row_schema import read_schema

    with file:
        text = file.read()
    try:
        schema = orjson.loads(text)
        if not isinstance(schema, dict):
            raise MalformedInput("it is no object")
        read_schema(schema)
    except (orjson.JSONDecodeError, MalformedInput) as fault:
        raise ConfigurationError(
            f"--{option.name} {file.name}: {fault}",
            hint='such as {"properties": {"price": {"type": "number"}}, "required": ["price"]}',
        ) from fault
    return schema


def _whole(name: str, text: str) -> Callable[[Decorated], Decorated]:
    return click.option(f"--{name}", is_flag=True, is_eager=True, expose_value=False, callback=_add_field, help=text)


OPTIONS: Final = (
    click.option(
        "--extract",
        "-e",
        multiple=True,
        callback=_with_whole,
        metavar="NAME=SELECTOR",
        help="A field of the records, CSS or XPath: h1::text is the text right in the heading, 'h1 text:' all of it,"
        " '.price number:' a number, a::attr(href) an attribute; json:items[0].name is of a JSON answer.",
    ),
    _whole("markdown", "A field with the main text, as Markdown."),
    _whole("jsonld", "A field with what the page says of itself by JSON-LD."),
    _whole("links", "A field with the page's links: url, text, rel."),
    click.option(
        "--each", metavar="SELECTOR", help="One record for each element that matches; fields are looked for in it."
    ),
    click.option("--require", multiple=True, metavar="NAME", help="No page without this field; one of a list fails."),
    click.option(
        "--schema",
        type=click.File("rb"),
        callback=_read_schema,
        metavar="FILE",
        help="A JSON Schema that rows must fit; what doesn't is kept apart with the reason.",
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
    """What the task's kind is told, from the options; ``here``: pages are parsed by this command."""
    told: dict[str, Any] = {}
    if spec is not None:
        try:
            told = orjson.loads(spec)
        except orjson.JSONDecodeError as fault:
            raise ConfigurationError(f"--spec isn't JSON: {fault}") from fault
        if not isinstance(told, dict):
            raise ConfigurationError("--spec is JSON, but no object", hint="such as --spec '{\"sleep_s\": 1}'")
    fields = dict(split_pairs("--extract", extract, example="title=h1::text"))
    if ours := [name for name in fields if name.startswith("_")]:
        raise ConfigurationError(
            f"--extract {ours[0]}: names that begin with _ are the results' own, such as _url and _reason",
            hint=f"such as --extract {ours[0].lstrip('_') or 'title'}={fields[ours[0]]}",
        )
    if fields:
        told["extract"] = fields
    if (each or require or schema) and not fields:
        option = "--each" if each else "--require" if require else "--schema"
        raise ConfigurationError(f"{option} needs --extract", hint="such as --extract title=h1::text")
    if each and (taken := TAKEN.search(each)):
        raise ConfigurationError(
            f"--each {each}: a record is made of an element, not of its {taken.group()}",
            hint=f"--each {TAKEN.sub('', each).strip() or '*'!r} -e text='normalize-space(.)' takes all its text",
        )
    if fields:
        _check_selectors(fields, each)
        if here or not is_logged_in():
            from swarm.extract.fields import check_here

            check_here(fields.values())
    if each:
        told["each"] = each
    if unknown := [name for name in require if name not in fields]:
        raise ConfigurationError(
            f"--require {unknown[0]} isn't one of the fields", hint=f"they are {', '.join(fields)}"
        )
    if require:
        told["require"] = list(require)
    if schema:
        told["schema"] = schema
    return told


def fitting(rows: Iterable[dict[str, Any]], broken: list[str]) -> Iterator[dict[str, Any]]:
    """The rows that are none of a failure; ``broken`` gets a sentence for each that breaks the schema."""
    from swarm.extract.row_schema import BROKEN

    for row in rows:
        if "_reason" not in row:
            yield row
        elif row["_reason"] == BROKEN:
            broken.append(f"{row['_url']}: {row.get('_detail')}")


def say_broken(broken: Sequence[str], hint: str = "") -> None:
    """Say how many rows break the schema, and what is wrong with the first."""
    if broken:
        from swarm.cli.output import number_of

        click.echo(f"{number_of(len(broken), 'row')} left out by the schema, such as {broken[0]}{hint}", err=True)


def split_pairs(option: str, given: Iterable[str], *, example: str) -> Iterator[tuple[str, str]]:
    """``NAME=VALUE`` options, each name once."""
    seen = set()
    for pair in given:
        name, equals, value = pair.partition("=")
        if not (name and equals and value):
            raise ConfigurationError(f"{option} {pair} isn't NAME=VALUE", hint=f"such as {option} {example}")
        if name in seen:
            raise ConfigurationError(f"{option} names {name} twice")
        seen.add(name)
        yield name, value


def _check_selectors(fields: Mapping[str, str], each: str | None) -> None:
    """A selector that can't be read would fail every task of the job."""
    from swarm.extract.parse import check_selectors

    try:
        check_selectors(fields, each=each)
    except MalformedInput as fault:
        raise ConfigurationError(
            f"--extract: {fault}",
            hint="a CSS selector such as title=h1::text, or 'title=h1 text:' for all text in it; or an XPath",
        ) from fault
