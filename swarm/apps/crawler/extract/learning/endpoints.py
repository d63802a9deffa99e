"""Search for the JSON response that a rendered page took its fields from."""

from __future__ import annotations

import contextlib
import re
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, Final

from swarm.apps.crawler.extract.errors import ExtractionError
from swarm.apps.crawler.extract.learning.findings import Endpoint
from swarm.apps.crawler.extract.learning.locate import walk_json
from swarm.apps.crawler.extract.page_data import PageData
from swarm.apps.crawler.extract.values import number_in

#: A number with at most a short unit or currency, such as "12,50 €".
_AMOUNT: Final = re.compile(r"\D{0,4}\d[\d\s.,']*\D{0,4}")

_Column = Sequence[str | float | None]


def find_endpoint(responses: Sequence[tuple[object, PageData]], rows: Sequence[Mapping[str, Any]]) -> Endpoint | None:
    """Return the response that holds the most fields of the rows. Only unchanged texts and numbers are recognised."""
    names = dict.fromkeys(name for row in rows for name in row if not name.startswith("_"))
    columns = {name: [_normalize(row.get(name)) for row in rows] for name in names}
    endpoints: list[Endpoint] = []
    for index, (_, data) in enumerate(responses):
        with contextlib.suppress(ExtractionError):
            nodes = walk_json(data.json) if len(rows) > 1 else [("", 0.0, [data.json])]
            for path, _, items in nodes:
                if isinstance(items, list) and len(items) >= min(2, len(rows)):
                    each = f"json:{path}" if len(rows) > 1 else None
                    endpoints.append(Endpoint(index, each, _match_columns(columns, items), len(items)))
    return max(
        (one for one in endpoints if _is_convincing([columns[name] for name in one.fields], one.items)),
        key=lambda one: (len(one.fields), min(one.items, len(rows))),
        default=None,
    )


def _match_columns(columns: Mapping[str, _Column], items: list[Any]) -> dict[str, str]:
    """Return a selector for each column. The page may show the items in another order, or more or fewer of them.

    The most varied column that matches pairs the rows with items. The other columns must agree with those pairs.
    """
    values: dict[str, dict[int, object]] = defaultdict(dict)
    for position, item in enumerate(items):
        for path, _, value in walk_json(item):
            if (key := _normalize(value)) is not None:
                values[path][position] = key
    row_keys: Mapping[int, object] = {}
    item_keys: dict[int, object] = {}
    fields: dict[str, str] = {}
    for name in sorted(columns, key=lambda name: (len(set(columns[name])), _has_text(columns[name])), reverse=True):
        column = {position: key for position, key in enumerate(columns[name]) if key is not None}
        wanted, count = _count_pairs(row_keys, column), min(len(column), len(items))
        paths = [path for path, found in values.items() if (_count_pairs(item_keys, found) & wanted).total() >= count]
        if column and paths:
            best = min(paths, key=lambda path: (len(column.items() - values[path].items()), len(path)))
            if not fields:
                row_keys, item_keys = column, values[best]
            fields[name] = f"json:{best}"
    return {name: fields[name] for name in columns if name in fields}


def _count_pairs(keys: Mapping[int, object], values: Mapping[int, object]) -> Counter[tuple[object, object]]:
    return Counter((keys.get(position), value) for position, value in values.items())


def _is_convincing(columns: Sequence[_Column], items: int) -> bool:
    """Return whether a match is unlikely to be a coincidence, as a few numbers in one column would be."""
    return len(columns) > 1 or any(_has_text(one) or (len(set(one)) > 2 and items >= len(one)) for one in columns)


def _has_text(column: _Column) -> bool:
    return any(isinstance(value, str) for value in column)


def _normalize(value: object) -> str | float | None:
    if isinstance(value, str):
        text = " ".join(value.split())
        number = number_in(text, "") if _AMOUNT.fullmatch(text) else None
        return (text.casefold() or None) if number is None else number
    return value if isinstance(value, int | float) and not isinstance(value, bool) else None
