"""Search for the JSON response that a rendered page took its fields from."""

from __future__ import annotations

import contextlib
import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import msgspec
import orjson

from swarm.extract.errors import ExtractionError
from swarm.extract.values import number_in

if TYPE_CHECKING:
    from swarm.extract.page_data import PageData

#: A key that JMESPath accepts without quotes.
_IDENTIFIER: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
#: A number with at most a short unit or currency, such as "12,50 €".
_AMOUNT: Final = re.compile(r"\D{0,4}\d[\d\s.,']*\D{0,4}")
_MAX_DEPTH: Final = 12


class Endpoint(msgspec.Struct, frozen=True):
    """The selectors that read fields from a response.

    Args:
        index: The response's position among those that were searched.
        each: The row selector, or None for a single row.
        fields: The selectors of the fields that the response holds.
    """

    index: int
    each: str | None
    fields: dict[str, str]


def find_endpoint(responses: Sequence[tuple[object, PageData]], rows: Sequence[Mapping[str, Any]]) -> Endpoint | None:
    """Return the response that holds the most fields of the rows. Only unchanged texts and numbers are recognised."""
    columns: dict[str, list[object]] = defaultdict(list)
    for row in rows:
        for name, value in row.items():
            if not name.startswith("_") and (key := _normalize(value)) is not None:
                columns[name].append(key)
    endpoints: list[Endpoint] = []
    for index, (_, data) in enumerate(responses):
        with contextlib.suppress(ExtractionError):
            nodes = list(_walk(data.json)) if len(rows) > 1 else [("", [data.json])]
            for path, items in nodes:
                if isinstance(items, list) and len(items) >= min(2, len(rows)):
                    each = f"json:{path}" if len(rows) > 1 else None
                    endpoints.append(Endpoint(index, each, _match_columns(columns, items)))
    # A lone number is too likely to be a coincidence.
    return max(
        (one for one in endpoints if len(one.fields) > 1 or any(_is_distinctive(columns[name]) for name in one.fields)),
        key=lambda one: len(one.fields),
        default=None,
    )


def _match_columns(columns: Mapping[str, list[object]], items: list[Any]) -> dict[str, str]:
    """Return a selector for each column. The page may show the items in another order, or more or fewer of them."""
    values: dict[str, Counter[object]] = defaultdict(Counter)
    for item in items:
        for path, value in _walk(item):
            if (key := _normalize(value)) is not None:
                values[path][key] += 1
    fields = {}
    for name, column in columns.items():
        wanted, count = Counter(column), min(len(column), len(items))
        if paths := [path for path, found in values.items() if (found & wanted).total() >= count]:
            fields[name] = f"json:{min(paths, key=len)}"
    return fields


def _is_distinctive(column: list[object]) -> bool:
    return len(set(column)) > 2 or any(isinstance(value, str) for value in column)


def _normalize(value: object) -> str | float | None:
    if isinstance(value, str):
        text = " ".join(value.split())
        number = number_in(text, "") if _AMOUNT.fullmatch(text) else None
        return (text.casefold() or None) if number is None else number
    return value if isinstance(value, int | float) and not isinstance(value, bool) else None


def _walk(value: Any, path: str = "", depth: int = _MAX_DEPTH) -> Iterator[tuple[str, Any]]:
    """Yield a value and everything in it, each with its JMESPath."""
    yield path, value
    if isinstance(value, dict) and depth:
        for key, child in value.items():
            step = key if _IDENTIFIER.fullmatch(key) else orjson.dumps(key).decode()
            yield from _walk(child, f"{path}.{step}" if path else step, depth - 1)
    elif isinstance(value, list) and depth:
        for position, child in enumerate(value):
            yield from _walk(child, f"{path}[{position}]", depth - 1)
