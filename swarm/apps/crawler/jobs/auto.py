"""Conversion between the ``auto`` option and the selectors that it stands for."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from swarm.apps.crawler.extract.auto.page_types import PAGE_TYPES
from swarm.apps.crawler.extract.fields import AUTO, source_of


def expand_auto(page_type: str, fields: Mapping[str, str], tables: str | None, used: Iterable[str]) -> dict[str, Any]:
    """Return the ``extract`` and ``each`` options for a page type.

    Args:
        page_type: The value of the ``auto`` option.
        fields: The user's own fields, which add or override columns.
        tables: A CSS selector that limits the search to some tables.
        used: The names that other options refer to. In a table, they name columns that are not known in advance.
    """
    columns = (*PAGE_TYPES[page_type].columns, *(used if page_type == "table" else ()))
    each = f"{AUTO}:{page_type} {tables or ''}".rstrip()
    return {"extract": {**{name: f"{AUTO}:{name}" for name in columns}, **fields}, "each": each}


def collapse_auto(values: Mapping[str, Any]) -> dict[str, Any]:
    """Undo ``expand_auto`` in a job's options."""
    each = values.get("each") or ""
    if source_of(each) != AUTO:
        return dict(values)
    page_type, _, tables = each.partition(":")[2].strip().partition(" ")
    columns = PAGE_TYPES[page_type].columns if page_type in PAGE_TYPES else ()
    fields = {
        name: text
        for name, text in (values.get("extract") or {}).items()
        if name not in columns or text != f"{AUTO}:{name}"
    }
    return {"auto": page_type, **values, "extract": fields, "each": tables}
