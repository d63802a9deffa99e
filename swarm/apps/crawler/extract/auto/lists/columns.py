"""The columns of one record of a list."""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import lru_cache
from html import escape
from typing import Any, Final

import attrs

from swarm.apps.crawler.extract.auto.dates import find_dates
from swarm.apps.crawler.extract.auto.lists.boxes import HEADINGS, Box, Layout
from swarm.apps.crawler.extract.numbers.amounts import expand_multipliers
from swarm.apps.crawler.extract.numbers.context import NumberContext
from swarm.apps.crawler.extract.page_data import absolute, encode_query
from swarm.apps.crawler.extract.values import number_in_html
from swarm.apps.crawler.extract.visible_text import CURRENCY

#: Longer text is a sentence that merely mentions an amount or a date.
MAX_LABEL_CHARACTERS: Final = 60
MAX_TITLE_CHARACTERS: Final = 250
#: An element with more descendants is not one title or price. This also bounds the work in deeply nested pages.
MAX_VALUE_ELEMENTS: Final = 30
#: A heading is preferred to a longer one of a lower level, which is its subheading.
_HEADING_RANKS: Final = {tag: rank for rank, tag in enumerate(sorted(HEADINGS, reverse=True), 1)}
AMOUNT: Final = re.compile(rf"{CURRENCY}\.?\s?\d|\d\s?{CURRENCY}")
_CURRENCY: Final = re.compile(CURRENCY)
_NOT_PRICE_NAMES: Final = frozenset(
    {"del", "strike", "strikethrough", "through", "crossed", "old", "was", "rrp", "msrp", "compare", "saving"}
)
_NOT_PRICE: Final = re.compile(r"(?i)\b(?:save|off|was|rrp|msrp|shipping|delivery|orders?|over|under|coupon)\b")
#: In "Antora 4, blue, $139.95", the part before the amount.
_OTHER_NUMBERS: Final = re.compile(rf"^(?:(?!{CURRENCY}).)*[^\W\d]\W+(?={CURRENCY}\s?\d)")
_CENTS: Final = re.compile(r" ?[.,]? ?\d\d")
_ELLIPSIS: Final = re.compile(r" ?(?:…|\.\.\.)$")
_LABEL_ATTRIBUTES: Final = ("aria-label", "title", "alt")
_LETTERS: Final = re.compile(r"[^\W\d]{2,}")
YEAR: Final = re.compile(r"(?:19|20)\d\d")
#: A width below 40 pixels. Lazy loading uses 0 and 1 for placeholders.
_ICON_WIDTH: Final = re.compile(r"[2-9]|[123]\d")
_PLACEHOLDER: Final = re.compile(r"^data:|\{\w+}|\b(?:blank|empty|loading|placeholder|spacer)\.(?:gif|png|svg)")
#: In order of preference, because lazy loading leaves a placeholder in ``src``.
_IMAGE_SOURCES: Final = ("data-src", "data-lazy-src", "data-original", "src", "data-srcset", "srcset")


def read_columns(
    layout: Layout,
    record: Box,
    anchor: Box,
    *,
    base_url: str,
    language: str,
    is_button: bool = False,
    shared: Collection[str] = (),
    numbers: NumberContext | None = None,
    encoding: Callable[[], str] = lambda: "utf-8",
    divider: Box | None = None,
    message: str = "",
) -> dict[str, Any]:
    """Return a record's values.

    ``anchor`` is the record's own link, or else the record. With ``is_button``, the link's text is not a title.
    Nor are the ``shared`` texts, which all records have. A record without a date has that of its ``divider``.
    A ``message`` replaces the link's text as the title.
    """
    title_box, title = find_title(layout, record, record if is_button else anchor, shared)
    if message and title == layout.read_text(anchor):
        title = message
    image = find_image(layout, record)
    date = _read_date(layout, record, title_box, language)
    if date is None and divider is not None:
        date = _read_divider_date(layout, divider, language)
    return {
        "title": _complete_title(layout, record, title) or None,
        "url": absolute(encode_query(anchor.href, encoding), base_url) if anchor.href else None,
        "image": image and absolute(encode_query(image, encoding), base_url),
        "price": _read_price(layout, record, title_box, numbers),
        "date": date,
        "text": layout.read_text(record) or None,
    }


def find_shared_texts(layout: Layout, records: Sequence[Box]) -> set[str]:
    """Return the pieces of text that every record has, such as labels and the names of buttons."""
    texts = [set(layout.list_texts(record)) for record in records]
    return set.intersection(*texts) if len(texts) > 1 else set()


def find_title(layout: Layout, record: Box, anchor: Box, shared: Collection[str] = ()) -> tuple[Box, str]:
    """Return the element that names a record, and its text: a heading or title, else its link, else its first text."""
    best, best_rank = None, (False, False, 0, 0)
    for box in layout.list_inside(record):
        is_link = box.tag == "a" and box.href == anchor.href != ""
        if not box.size or not (is_link or (box.is_title and box.stop - box.index <= MAX_VALUE_ELEMENTS)):
            continue
        is_heading, text = box.tag in HEADINGS, layout.read_text(box)
        hrefs = [inner.href for inner in layout.list_inside(box) if inner.href]
        is_linked = anchor.href in hrefs
        # Links before the record's own are part of its title, as in "owner / project". Later ones are labels.
        if is_linked and hrefs[-1] != anchor.href:
            continue
        rank = (is_heading or (box.is_title and is_linked), is_linked, _HEADING_RANKS.get(box.tag, 0), len(text))
        if rank > best_rank and len(text) <= MAX_TITLE_CHARACTERS and (is_link or _LETTERS.search(text)):
            best, best_rank = box, rank
    if best:
        return best, layout.read_text(best)
    if anchor.href and (label := next(_iter_labels(layout, anchor), "")):
        return anchor, label
    for index, text in enumerate(layout.list_texts(record), record.text_start):
        is_name = text not in shared and any(map(str.isalpha, text)) and len(text) <= MAX_TITLE_CHARACTERS
        if is_name and not any(find_dates(text)):
            return attrs.evolve(record, text_start=index, text_stop=index + 1, text=None), text
    return attrs.evolve(record, text_stop=record.text_start, text=None), ""


def _iter_labels(layout: Layout, outer: Box) -> Iterator[str]:
    labels = (box.attributes.get(name) for box in layout.list_inside(outer) for name in _LABEL_ATTRIBUTES)
    return (" ".join(label.split()) for label in labels if label)


def _complete_title(layout: Layout, record: Box, title: str) -> str:
    """Return the full form of a title that ends in an ellipsis, if a tooltip or an alternative text has it."""
    start = _ELLIPSIS.sub("", title)
    if start in (title, ""):
        return title
    labels = (label for label in _iter_labels(layout, record) if label.startswith(start) and label != start)
    return next(labels, title)


def find_image(layout: Layout, record: Box) -> str | None:
    """Return the address of a record's first image that is not an icon."""
    for box in layout.list_inside(record):
        if box.tag == "img" and not _ICON_WIDTH.fullmatch(box.attributes.get("width") or ""):
            for name in _IMAGE_SOURCES:
                source = (box.attributes.get(name) or "").strip()
                if source and not _PLACEHOLDER.search(source):
                    return source.split()[0].rstrip(",") if name.endswith("srcset") else source
    return None


def _read_price(layout: Layout, record: Box, title: Box, numbers: NumberContext | None) -> int | float | None:
    """Return the first amount of money that stands on its own and is not a former price or a discount."""
    for index, piece in enumerate(layout.list_texts(record), record.text_start):
        if len(piece) > MAX_LABEL_CHARACTERS or not _has_currency(piece):
            continue
        # The currency, the whole amount and the cents may each have an element.
        box, text, is_split = layout.owners[index], piece, False
        for outer in _iter_small_ancestors(box, record):
            wider = layout.read_text(outer)
            is_amount = AMOUNT.search(expand_multipliers(text, numbers))
            if wider != text and is_amount and not _CENTS.fullmatch(wider.removeprefix(text)):
                break
            box, text, is_split = outer, wider, is_split or wider != text
        printed = text
        text = expand_multipliers(printed, numbers)
        if not AMOUNT.search(text) or len(text) > MAX_LABEL_CHARACTERS or _NOT_PRICE.search(text):
            continue
        if title.text_start <= index < title.text_stop and len(_LETTERS.findall(text)) > 1:
            continue
        labels = (
            outer
            for outer in _iter_small_ancestors(layout.owners[index], record)
            if outer is not record and len(layout.read_text(outer)) <= MAX_LABEL_CHARACTERS
        )
        if not any(map(_is_other_amount, labels)):
            source = box.element.html if is_split else escape(_OTHER_NUMBERS.sub("", text))
            return _read_amount(source or "", printed, numbers)
    return None


def _is_other_amount(label: Box) -> bool:
    return label.is_struck or label.is_named(_NOT_PRICE_NAMES)


def _read_amount(source: str, printed: str, numbers: NumberContext | None) -> int | float | None:
    amount = number_in_html(source, context=numbers)
    if amount is None and numbers is not None:
        numbers.add_unreadable(printed)
        numbers.finish_field("price")
    return amount


@lru_cache(maxsize=1024)  # records repeat their labels
def _has_currency(text: str) -> bool:
    return _CURRENCY.search(text) is not None


def _iter_small_ancestors(box: Box, record: Box) -> Iterator[Box]:
    """Yield a box and its ancestors in a record, as long as they are small enough to be one value."""
    yield box
    for outer in itertools.islice(box.iter_lineage(), 1, None):
        if not record.contains(outer) or outer.stop - outer.index > MAX_VALUE_ELEMENTS:
            return
        yield outer


def _read_date(layout: Layout, record: Box, title: Box, language: str) -> str | None:
    texts = _list_datetimes(layout, record)
    pieces = layout.texts[record.text_start : title.text_start] + layout.texts[title.text_stop : record.text_stop]
    inside = range(title.text_start, title.text_stop)
    if any(layout.owners[index].href for index in inside):  # only the link names the record
        pieces += (layout.texts[index] for index in inside if not layout.owners[index].href)
    texts += (piece for piece in pieces if len(piece) <= MAX_LABEL_CHARACTERS and YEAR.search(piece))
    texts += _iter_tooltips(layout, record)
    return next((date for text in texts for date, _ in find_dates(text, language)), None)


def _read_divider_date(layout: Layout, divider: Box, language: str) -> str | None:
    texts = (*_list_datetimes(layout, divider), layout.read_text(divider), *_iter_tooltips(layout, divider))
    return next((date for text in texts for date, _ in find_dates(text, language)), None)


def _list_datetimes(layout: Layout, outer: Box) -> list[str]:
    return [box.attributes.get("datetime") or "" for box in layout.list_inside(outer) if box.tag == "time"]


def _iter_tooltips(layout: Layout, record: Box) -> Iterator[str]:
    """Yield the tooltips of short labels, which spell out an abbreviated or relative date. A link's is its name."""
    for box in layout.list_inside(record):
        tooltip = box.attributes.get("title")
        if tooltip and box.size and box.tag != "a" and max(box.size, len(tooltip)) <= MAX_LABEL_CHARACTERS:
            yield tooltip
