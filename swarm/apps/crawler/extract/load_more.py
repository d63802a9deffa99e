"""Controls that would load more rows, for suggesting ``--click`` or ``--scroll``."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import TYPE_CHECKING, Final

from swarm.apps.crawler.extract.pagers import counts_up
from swarm.system.text import shell

if TYPE_CHECKING:
    from selectolax.lexbor import LexborNode

    from swarm.apps.crawler.extract.html_tree import HtmlPage

#: A page with fewer rows is not a list.
MIN_ROWS: Final = 3
#: A list may have a button above it and one below. More belong to its rows.
_MAX_BUTTONS: Final = 2

#: Links with a URL are followed without a click.
_BUTTON: Final = ":is(button, [role=button], a:not([href]), a[href='#'], a[href^='javascript:'])"
_INACTIVE: Final = "[disabled], [aria-disabled=true], [aria-expanded], .disabled, .disabled *, [hidden], [hidden] *"
#: Elsewhere, a Next button belongs to a carousel or a form.
_PAGER: Final = ":is([class*=pagin i], [class*=pager i], [aria-label*=pagin i])"
_MORE: Final = re.compile(r"(?:load|show|view|see)(?: \d+)? more\b.{0,30}|more (?:results|items)\W*", re.IGNORECASE)
#: "Show more" also expands descriptions and filters.
_SURELY_MORE: Final = re.compile(r"load(?: \d+)? more\b.{0,30}|(?:\w+ ){0,2}more (?:results|items)\W*", re.IGNORECASE)
_NEXT: Final = re.compile(r"(?:go to )?next(?: page)?\W*", re.IGNORECASE)
_ELLIPSIS: Final = re.compile(r"[.…·\s]*")
#: htmx requests the URL in one of these attributes when the element is clicked, or on the trigger that it names.
_HTMX: Final = ":is([hx-get], [data-hx-get])"
_SCROLL_TRIGGER: Final = re.compile(r"\b(revealed|intersect)\b")
_NAME: Final = re.compile(r"[a-zA-Z_][\w-]*")


def find_button(page: HtmlPage, *, must_be_sure: bool = False) -> str | None:
    """Return a CSS selector for a "Load more" or Next button, if the page has one."""
    for buttons in _list_candidates(page, _SURELY_MORE if must_be_sure else _MORE):
        if 0 < len(buttons) <= _MAX_BUTTONS:
            ids = {node.mem_id for node in buttons}
            for selector in _list_selectors(buttons[-1]):
                if {node.mem_id for node in page.elements(selector)} <= ids:
                    return selector
    return None


def loads_on_scroll(page: HtmlPage) -> bool:
    """Return whether an element requests more rows when it comes into view, as in htmx's infinite scroll."""
    for node in page.elements(_HTMX):
        if _SCROLL_TRIGGER.search(_read_htmx(node, "trigger")):
            appends = _read_htmx(node, "swap").startswith(("afterend", "beforeend"))
            if appends or _ends_list(node) or counts_up("", _read_htmx(node, "get")):
                return True
    return False


def _ends_list(node: LexborNode) -> bool:
    """Return whether an element follows the rows of a list, and is the only one among them that makes a request."""
    *rows, last = [one for one in node.parent.iter() if one.is_element_node] if node.parent else [node]
    if last.mem_id != node.mem_id or len(rows) < MIN_ROWS or any(_read_htmx(row, "trigger") for row in rows):
        return False
    classes = {row.attributes.get("class") for row in rows[-MIN_ROWS:]}
    return rows[-1].tag in ("tr", "li", "article") or (len(classes) == 1 and all(classes))


def links_to_pages(page: HtmlPage) -> bool:
    """Return whether a page has ordinary links to other pages of a list."""
    links = page.elements("a[href]:not([href^='#'], [href^='javascript:'], [href=''])")
    urls = ((link.attributes["href"] or "").replace("/p/", "/") for link in links)  # /p/2 is as often a product
    is_numbered = any(link.text().strip() == "2" for link in links) or any(counts_up("", url) for url in urls)
    return is_numbered or bool(page.elements("[rel~=next i][href]:not([href^='#'])"))


def _list_candidates(page: HtmlPage, more_label: re.Pattern[str]) -> Iterator[list[LexborNode]]:
    """Yield the buttons that each kind of evidence points to."""
    active = f"{_BUTTON}:not({_INACTIVE})"
    buttons = page.elements(active)
    yield [node for node in buttons if more_label.fullmatch(_read_label(node))]
    if not buttons:
        return
    in_pagers = page.elements(f"{_PAGER} {active}")
    yield [node for node in in_pagers if _NEXT.fullmatch(_read_label(node))]
    yield [*_find_after_numbers(in_pagers)]
    htmx_buttons = [node for node in buttons if counts_up("", _read_htmx(node, "get"))]
    if len(htmx_buttons) == 1:  # several are a pager
        yield htmx_buttons


def _find_after_numbers(buttons: Sequence[LexborNode]) -> Iterator[LexborNode]:
    """Yield the buttons that follow a pager's numbers. In any language, those lead to the next page."""
    labelled = [(node, node.text().strip()) for node in buttons]
    labelled = [(node, text) for node, text in labelled if not (text and _ELLIPSIS.fullmatch(text))]
    for (number, number_text), (node, text) in pairwise(labelled):
        if number_text.isdecimal() and number_text != "1" and not text.isdecimal() and _are_adjacent(number, node):
            yield node


def _are_adjacent(one: LexborNode, other: LexborNode) -> bool:
    """Return whether two controls, or their wrappers, are siblings."""
    parents = [(node.parent, node.parent and node.parent.parent) for node in (one, other)]
    ids = [{parent.mem_id for parent in group if parent} for group in parents]
    return not ids[0].isdisjoint(ids[1])


def _read_htmx(node: LexborNode, name: str) -> str:
    attributes = node.attributes
    return attributes.get(f"hx-{name}") or attributes.get(f"data-hx-{name}") or ""


def format_advice(selector: str, *, renders: bool) -> str:
    """Return the options that click a button."""
    return shell.join([*([] if renders else ["--render", "auto"]), "--click", selector])


def _read_label(node: LexborNode) -> str:
    return " ".join((node.attributes.get("aria-label") or node.text()).split())


def _list_selectors(node: LexborNode) -> Iterator[str]:
    """Yield selectors for an element. Its label comes first, because later pages add a Previous button of its class."""
    if re.fullmatch(r"(?:[^\W\d]| )+", label := node.attributes.get("aria-label") or ""):
        yield f'{_format_tag(node)}[aria-label="{label}"]'
    yield from _list_names(node)
    path = _format_position(node)
    while (parent := node.parent) is not None and parent.is_element_node:
        for name in _list_names(parent):
            yield f"{name} > {path}"
        node, path = parent, f"{_format_position(parent)} > {path}"
    yield path


def _list_names(node: LexborNode) -> Iterator[str]:
    if _NAME.fullmatch(node.id or ""):
        yield f"#{node.id}"
    tag = _format_tag(node)
    yield from (f"{tag}.{name}" for name in (node.attributes.get("class") or "").split() if _NAME.fullmatch(name))
    yield tag


def _format_position(node: LexborNode) -> str:
    """Count from the end, because new rows are inserted before the button."""
    siblings = [one.mem_id for one in node.parent.iter() if one.is_element_node] if node.parent else []
    if len(siblings) < 2:
        return _format_tag(node)
    return f"{_format_tag(node)}:nth-last-child({len(siblings) - siblings.index(node.mem_id)})"


def _format_tag(node: LexborNode) -> str:
    return node.tag if node.tag and _NAME.fullmatch(node.tag) else "*"
