"""The page types of ``--auto``, which is short for ``--each auto:TYPE`` with one ``auto:COLUMN`` field per column."""

from __future__ import annotations

import importlib
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import attrs

if TYPE_CHECKING:
    from selectolax.lexbor import LexborNode

    from swarm.apps.crawler.extract.html_tree import HtmlPage
    from swarm.apps.crawler.extract.page_data import PageData

#: The column that lists the columns whose values were inferred from the layout.
GUESSED: Final = "_guessed"


@attrs.frozen
class AutoRow:
    """A row that was found without selectors.

    Args:
        values: JSON values by column. A column without a value is None.
        element: The element that the user's own fields are relative to, or None for the whole page.
        guessed: The columns that were inferred from the layout, although the page type has markup for them.
        sources: The element that a column was read from, if its markup or its place matters.
        unreadable: The text of each column that is None because its number is ambiguous.
    """

    values: dict[str, Any]
    element: LexborNode | None = None
    guessed: tuple[str, ...] = ()
    sources: dict[str, LexborNode] = attrs.field(factory=dict)
    unreadable: dict[str, str] = attrs.field(factory=dict)


class PageType(NamedTuple):
    """A page type.

    Attributes:
        finder: The function that finds its rows, relative to this package. It is imported on first use.
        columns: The columns of every row. The other columns of a table are named by its header.
        is_whole_page: The page is one row, so selectors search all of it.
    """

    finder: str
    columns: tuple[str, ...]
    is_whole_page: bool = False


PAGE_TYPES: Final[Mapping[str, PageType]] = {
    "product": PageType(
        "products.find.find_products", ("name", "price", "currency", "sku", "brand", "availability", "image"), True
    ),
    "article": PageType("article.find_articles", ("title", "author", "date", "text"), True),
    "list": PageType("lists.find.find_records", ("title", "url", "image", "price", "date", "text")),
    "table": PageType("table.find_table_rows", ("_table",)),
}
#: With these row selectors, every page of a template is expected to have a row.
ITEM_SELECTORS: Final = tuple(f"auto:{name}" for name, kind in PAGE_TYPES.items() if kind.is_whole_page)


def find_rows(page_type: str, page: HtmlPage, data: PageData, **options: Any) -> list[AutoRow]:
    """Return the rows of a page, or an empty list if it has another type."""
    if not data.is_html:
        return []
    module, _, function = PAGE_TYPES[page_type].finder.rpartition(".")
    rows: list[AutoRow] = getattr(importlib.import_module(f"{__package__}.{module}"), function)(page, data, **options)
    return rows
