"""Signs in a page's source that its scripts add content. ``--render auto`` and the crawl summary rely on them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from hashlib import blake2b
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from swarm.apps.crawler.extract.hints import MIN_TEXT_CHARS, ScriptSigns, is_placeholder
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.links import extract_links
from swarm.apps.crawler.extract.script_links import SCRIPT_TYPE
from swarm.apps.crawler.extract.visible_text import remove_hidden
from swarm.system.net.urls import host_of

if TYPE_CHECKING:
    from selectolax.lexbor import LexborNode

    from swarm.apps.crawler.extract.page_data import PageData
    from swarm.apps.crawler.extract.xml_tree import XmlPage

_CREATES_LINKS: Final = re.compile(r"<a\s|createElement\(.a.\)")
_LOADS_DATA: Final = re.compile(r"\b(?:fetch\(|XMLHttpRequest|\$\.(?:ajax|get|post)|axios\b)")
_EDITS_PAGE: Final = re.compile(r"\b(?:inner(?:HTML|Text)|textContent|insertAdjacent|append)|\.(?:html|text)\([^)]")
_WORD: Final = re.compile(r"[\w-]+")
_TARGET: Final = re.compile(r"""(?:['"][.#]|\bclass(?:Name)? ?= ?\\?['"]?)([\w-]+)""")
_DIGITS: Final = re.compile(r"\d+")
_INVISIBLE: Final = "script, style, noscript, template, dialog:not([open]), [hidden], [aria-hidden=true]"
#: Elements whose text may look like a placeholder without being one.
_LITERAL: Final = "pre, code, textarea, button, select"
_PAGE_FRAME: Final = "nav, aside, header, footer, [role=navigation], [role=banner], [role=contentinfo]"
_LISTS: Final = frozenset({"ul", "ol", "dl", "table", "tbody", "nav"})
_INLINE: Final = frozenset({"span", "p"})
_CONTAINERS: Final = _LISTS | _INLINE | {"div", "section", "main", "article", "aside", "header", "footer"}
_LIST_NAME: Final = re.compile(r"list|items|results|products|posts|links|grid|feed|catalog|pag(?:er|ination)")
#: The IDs and tags of the elements into which frameworks render an application.
_MOUNT_POINT: Final = re.compile(r"root|app|main|content|__\w+|[\w-]+-(?:app|ui)|app-root")
_DECORATION: Final = re.compile(r"clear|spacer|divider|separator|icon|overlay|backdrop")
_HEADING: Final = re.compile(r"h[1-6]")
_MIN_INDEX_LINKS: Final = 15


class _Gap(NamedTuple):
    """An element that could hold content but has none."""

    tag: str
    #: Its ID, or else its first class.
    name: str
    is_list: bool


def read_signs(pages: Sequence[tuple[HtmlPage | XmlPage, PageData]]) -> list[ScriptSigns]:
    """Return the signs of each page."""
    return [find_signs(page) if isinstance(page, HtmlPage) else ScriptSigns() for page, _ in pages]


def find_signs(page: HtmlPage) -> ScriptSigns:
    """Look for scripts, and for the gaps that they would fill."""
    scripts = [node for node in page.elements("script") if SCRIPT_TYPE.fullmatch(node.attributes.get("type") or "")]
    handlers = [node.attributes["onload"] or "" for node in page.elements("body[onload]")]
    if not (scripts or handlers) or not (bodies := page.elements("body")):
        return ScriptSigns(has_scripts=bool(scripts))
    code = "\n".join((*handlers, *(node.text() for node in scripts)))
    sources = {(node.attributes.get("src") or "").partition("?")[0] for node in scripts}
    adds_content = bool(_CREATES_LINKS.search(code) or (_LOADS_DATA.search(code) and _EDITS_PAGE.search(code)))

    body = _copy_without(bodies[0], _INVISIBLE)
    frame_gaps = set(_find_gaps(body.css(f"{_PAGE_FRAME}, *:is({_PAGE_FRAME}) *")))
    content_gaps = set(_find_gaps(body.traverse())) - frame_gaps
    gaps = content_gaps | {gap for gap in frame_gaps if gap.tag not in _INLINE}  # not the year in a footer
    has_placeholder = any(map(is_placeholder, _copy_without(body, _LITERAL).text(separator="\0").split("\0")))
    has_mount_point = any(_MOUNT_POINT.fullmatch(name) for gap in content_gaps for name in (gap.tag, gap.name))
    content = _copy_without(body, _PAGE_FRAME)
    remove_hidden(content)  # only now, because scripts also fill containers that a style hides
    is_blank = not content.text(strip=True) and content.css_first("img") is None
    # A page of links may be a table of contents, or a shell whose menu is not marked as such.
    is_thin = len(_read_text(content, "a")) < MIN_TEXT_CHARS
    is_index = len(content.css("a[href]")) >= _MIN_INDEX_LINKS
    slots = [*_find_slots(content)] if is_thin else []
    lacks_content = is_thin and _has_room(content_gaps, slots, has_placeholder=has_placeholder)

    words = set(_WORD.findall(code))
    layout = (sorted(sources), sorted({_DIGITS.sub("", repr(gap)) for gap in gaps}), adds_content, has_placeholder)
    return ScriptSigns(
        has_scripts=True,
        is_shell=is_blank or has_mount_point or (lacks_content and not is_index),
        is_unfinished=(
            (is_thin and bool(content_gaps))
            or bool(slots)
            or has_placeholder
            or adds_content
            or any(gap.is_list or gap.name in words for gap in gaps)
        ),
        is_blank=any((is_blank, has_mount_point, has_placeholder)),
        layout=blake2b(repr(layout).encode(), digest_size=8).hexdigest(),
        has_empty_list=any(gap.is_list for gap in content_gaps),
        targets=frozenset([*map(attrgetter("name"), gaps), *_TARGET.findall(code)]),
    )


def _has_room(gaps: Iterable[_Gap], slots: Iterable[LexborNode], *, has_placeholder: bool) -> bool:
    """Return whether a page has a place for its content. An inline element holds only one value."""
    return has_placeholder or any(gap.tag not in _INLINE for gap in gaps) or any(map(_is_whole_section, slots))


def compare_pages(pages: Sequence[tuple[HtmlPage | XmlPage, PageData]]) -> tuple[bool, bool]:
    """Given a response and its rendered DOM, return whether scripts added links to the site, and changed content."""
    plain, rendered = (extract_links(page, "", b"", url=data.url, keep_routes=True) for page, data in pages)
    added = {*rendered.links, *rendered.nofollow} - {*plain.links, *plain.nofollow}
    hosts = {host_of(data.url) for _, data in pages}
    texts = {
        _read_text(body, f"{_INVISIBLE}, {_PAGE_FRAME}")
        for page, _ in pages
        if isinstance(page, HtmlPage)
        for body in page.elements("body")
    }
    return any(host_of(link) in hosts for link in added), len(texts) > 1


def _read_text(node: LexborNode, without: str) -> str:
    remove_hidden(copy := _copy_without(node, without))
    return "".join(copy.text().split())


def _copy_without(node: LexborNode, css: str) -> LexborNode:
    copy = node.clone()
    for match in copy.css(css):
        if match.tag != "body":
            match.decompose(recursive=False)
    return copy


def _find_gaps(nodes: Iterable[LexborNode]) -> Iterator[_Gap]:
    """Yield the empty containers that a script is likely to select. Most others are spacers and icons."""
    for node in nodes:
        tag = node.tag or ""
        if (tag in _CONTAINERS or tag.find("-") > 0) and _is_empty(node):
            name = node.id or next(iter((node.attributes.get("class") or "").split()), "")
            is_list = tag not in _INLINE and "search" not in name and bool(tag in _LISTS or _LIST_NAME.search(name))
            if node.id or is_list or tag not in {"div", *_INLINE}:
                yield _Gap(tag, name, is_list)


def _find_slots(content: LexborNode) -> Iterator[LexborNode]:
    """Yield the empty ``div`` elements, whatever their names. Utility classes such as ``flex`` reveal no purpose."""
    for node in content.css("div:not(a *, button *)"):
        if _is_empty(node) and not _DECORATION.search(node.html or ""):
            yield node


def _is_whole_section(node: LexborNode) -> bool:
    """Return whether an element is all that follows a heading."""
    siblings = [one for one in node.parent.iter(include_text=True) if _is_content(one)] if node.parent else []
    return len(siblings) > 1 and siblings[-1].mem_id == node.mem_id and bool(_HEADING.fullmatch(siblings[-2].tag or ""))


def _is_empty(node: LexborNode) -> bool:
    """Return whether an element has no content. A table's header row does not count."""
    if node.tag == "table":
        return node.css_first("td, tr + tr, tbody tr") is None
    return not any(map(_is_content, node.iter(include_text=True)))


def _is_content(node: LexborNode) -> bool:
    return node.is_element_node or bool((node.text_content or "").strip())
