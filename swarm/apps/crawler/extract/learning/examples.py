"""The steps of ``--example`` that read pages: proposing selectors, and choosing pages to check them on."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from selectolax.lexbor import LexborNode

from swarm.apps.crawler.extract.actions import is_action_url, is_logout_url
from swarm.apps.crawler.extract.errors import NEEDS_RENDERING, ExtractionError
from swarm.apps.crawler.extract.fields import read_field
from swarm.apps.crawler.extract.hints import needs_javascript
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.learning.findings import Proposal
from swarm.apps.crawler.extract.learning.learn import Sample, learn_field, list_rows
from swarm.apps.crawler.extract.learning.locate import (
    Value,
    find_closest_text,
    find_matches,
    find_queries,
    parse_example,
    query_json,
)
from swarm.apps.crawler.extract.learning.paths import list_followers
from swarm.apps.crawler.extract.learning.repeats import find_row_selector
from swarm.apps.crawler.extract.links import extract_links
from swarm.apps.crawler.extract.page_data import PageData, absolute
from swarm.apps.crawler.extract.parse import records_of
from swarm.apps.crawler.extract.script_signs import find_signs
from swarm.apps.crawler.extract.xml_tree import XmlPage
from swarm.system.net.urls import host_of

#: Each candidate is run on this many rows, so that learning from a long table stays within the time limit.
MAX_ROWS: Final = 100
_MENU_LINKS: Final = ":is(nav, header, footer) a[href]"


def propose_selectors(
    pages: Sequence[tuple[HtmlPage | XmlPage, PageData]], *, examples: Mapping[str, str], each: str | None
) -> Proposal:
    """Learn fields from their values on the first page.

    Raises:
        ExtractionError: A value is not on the page, or not in a row that ``each`` matches.
    """
    page, data = pages[0]
    if not isinstance(page, HtmlPage) or data.is_pdf:
        raise ExtractionError("examples need an HTML page or a JSON response", reason="bad_spec")
    values = {name: _read_example(page, data, name, text) for name, text in examples.items()}
    row_selector = each or find_row_selector(page, data, values)
    index, count = (0, 1) if row_selector is None else _find_row(page, data, values, row_selector)
    window = sampled = row_selector
    if row_selector is not None and count > MAX_ROWS:
        window, sampled = _limit_rows(row_selector, index - index % MAX_ROWS), _limit_rows(row_selector, 0)
        index = index if window == row_selector else index % MAX_ROWS
    candidates = {
        name: learn_field(name, [Sample(page, data, [*[None] * index, value])], each=window)
        for name, value in values.items()
    }
    if missing := [name for name, found in candidates.items() if not found]:
        place = f"a row of {row_selector} with the other examples" if row_selector else "an element of its own"
        raise ExtractionError(f"{missing[0]}={examples[missing[0]]} is not in {place}", reason="bad_spec")
    return {"each": row_selector, "row_count": count, "sampled_each": sampled, "candidates": candidates}


def _limit_rows(each: str, start: int) -> str:
    """Return a selector for ``MAX_ROWS`` of the rows, or ``each`` itself if it has no XPath."""
    field = read_field("each", each)
    if field.gives_json:
        return f"{each} json:[{start}:{start + MAX_ROWS}]"
    xpath = field.selector and field.selector.html
    return f"({xpath})[position() > {start} and position() <= {start + MAX_ROWS}]" if xpath else each


def _read_example(page: HtmlPage, data: PageData, name: str, text: str) -> Value:
    """Return an example as the page has it: as a number if possible, and otherwise as text."""
    root = page.elements("html")[0]
    for value in dict.fromkeys((parse_example(text), text.strip())):
        if value != "" and (find_matches(root, value, data.base_url) or any(find_queries(page, data, value))):
            return value
    closest = find_closest_text(root, data.json, text)
    message = f"{name}={text[:100]} is not on the page"
    reason = "bad_spec"
    source = root.html or ""
    # A static page can be short too, so it must also have a place for content, or the value in its source.
    if needs_javascript(source) and (find_signs(page).is_shell or text in source):
        message += ", whose content is rendered by JavaScript"
        reason = NEEDS_RENDERING
    if closest:
        message += f"; the closest text is {closest[:200]!r}"
    raise ExtractionError(message, reason=reason)


def _find_row(page: HtmlPage, data: PageData, values: Mapping[str, Value], each: str) -> tuple[int, int]:
    """Return the index of the first row that has the most values, in it and then after it, and the number of rows."""
    if read_field("each", each).gives_json:
        items = [row["item"] for row in records_of(page, data, {"item": "json:"}, each=each)]
        counts = [[sum(any(query_json(item, value)) for value in values.values())] for item in items]
    else:
        rows = list_rows(page, each)
        ids = {row.mem_id for row in rows}
        counts = [[_count_values(parts, values, data) for parts in ([row], list_followers(row, ids))] for row in rows]
    if not counts:
        raise ExtractionError(f"the row selector {each} matches nothing", reason="bad_spec")
    return counts.index(max(counts)), len(counts)


def _count_values(parts: Sequence[LexborNode], values: Mapping[str, Value], data: PageData) -> int:
    return sum(any(find_matches(part, value, data.base_url) for part in parts) for value in values.values())


def list_safe_links(pages: Sequence[tuple[HtmlPage | XmlPage, PageData]], *, keep_routes: bool) -> dict[str, bool]:
    """Return whether each link of a page to its own site is in a menu. Links such as "Log out" are left out."""
    page, data = pages[0]
    if not isinstance(page, HtmlPage) or not data.is_html:
        return {}
    menu = {absolute(link.attrs["href"] or "", data.base_url) for link in page.elements(_MENU_LINKS)}
    outlinks = extract_links(page, "", b"", url=data.url, keep_routes=keep_routes)
    unsafe = {
        *outlinks.actions,
        *outlinks.feeds,
        *outlinks.translations,
        *filter(is_logout_url, outlinks.links),
        *filter(is_action_url, outlinks.links),
    }
    return {url: url in menu for url in outlinks.links if url not in unsafe and host_of(url) == host_of(data.url)}
