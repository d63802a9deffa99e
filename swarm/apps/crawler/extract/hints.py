"""Hints for selectors that match nothing: similar selectors, and detection of pages rendered by JavaScript.

These are heuristics on the page source. The caller checks the candidates with the real parser.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Collection, Iterator
from typing import Final

import msgspec

#: Per selector. Each candidate costs a search of the page.
MAX_CANDIDATES: Final = 12
#: A page with less text than this probably loads its content with JavaScript.
MIN_TEXT_CHARS: Final = 250
#: Low enough to match "h1" with "h2", "price" with "prices" and "product-title" with "producttitle".
MIN_SIMILARITY: Final = 0.5

#: Elements whose content is not visible text, up to the name in their end tag.
_HIDDEN: Final = re.compile(
    r"<(script|style|noscript|template|svg|head)(?![\w:-]).*?(?:</\1(?![\w:-])|\Z)", re.IGNORECASE | re.DOTALL
)
_TAG: Final = re.compile(r"<([a-zA-Z][\w:-]*)")
#: A script that is executed, unlike JSON-LD, for example.
_SCRIPT: Final = re.compile(r"<script(?![\w:-])(?![^<>]*\btype\s*=[\s\"']*[\w/+.-]*json)", re.IGNORECASE)
_NAMES: Final = re.compile(r"\b(?:class|id)\s*=\s*(?:\"([^\"]*)\"|'([^']*)'|([^\s\"'>]+))", re.IGNORECASE)
#: A trailing ``::text`` or ``::attr(name)``.
_PSEUDO_ELEMENT: Final = re.compile(r"\s*::[\w-]+(?:\([^)]*\))?\s*$")
_CSS_NAME: Final = re.compile(r"(?:([.#])|(?<![\w.#:\['\"-]))([a-zA-Z_][\w-]*)(?![\w(=-])")
_FILTER_WITHOUT_COLON: Final = re.compile(r"\s(?:text|number|markdown|all)$")
_QUOTED: Final = re.compile(r"(['\"])([^'\"]+)\1")
_BY_COLUMN: Final = re.compile(r":(?:nth|first)-(?:child|of-type)|\bt[dh]\[\d|^t[dh]\b(?![.#:\[])")
#: A loading message, a request to enable scripts, or the expression of a client-side template.
_PLACEHOLDER: Final = re.compile(
    r"^(?:loading|please wait)(?:[\w ]{0,30}(?:\.\.\.|…)|\W*)$|\b(?:enable|requires) javascript\b"
    r"|\{\{\s*[\w$][^{}]*\}\}|\$\{[\w.]+\}",
    re.IGNORECASE,
)
_MAX_PLACEHOLDER_CHARS: Final = 200


class ScriptSigns(msgspec.Struct, frozen=True, kw_only=True):
    """What a page's source tells about its scripts.

    Args:
        has_scripts: The page has executable scripts. If not, the other attributes are not computed.
        is_shell: The page has a place for content but little or none, apart from its menus and footer.
        is_unfinished: The page has content, but also a placeholder, or a script that appears to add more.
        layout: A digest of its scripts and empty containers. Pages with the same layout probably behave alike.
        is_blank: The shell has no content, or has a placeholder or an application's mount point in its place.
        has_empty_list: A list or a table outside its menus has no entries.
        targets: The IDs and classes of its empty containers, and of what its inline scripts select or create.
    """

    has_scripts: bool = False
    is_shell: bool = False
    is_unfinished: bool = False
    layout: str = ""
    is_blank: bool = False
    has_empty_list: bool = False
    targets: frozenset[str] = frozenset()


def list_row_traps(selector: str) -> Iterator[tuple[str, str]]:
    """Yield the ways in which a selector may match the wrong element of a row.

    Each is an XPath that is true for an affected row, and the warning to show then.
    """
    from swarm.apps.crawler.extract.selectors import read_selector

    parsed = read_selector("field", selector, in_row=True)
    if parsed.css and parsed.html and not parsed.attribute and (elements := _PSEUDO_ELEMENT.sub("", selector)):
        path = read_selector("field", elements).html
        has_own_text = " and text()[normalize-space()]" if parsed.take == "::text" else ""
        yield (
            f"boolean(count(({path})[1] | .) = 1 and ({path})[2]{has_own_text})",
            f"matches the row itself; to search only inside the row, use ':scope {selector}'",
        )
    if _BY_COLUMN.search(selector):
        yield (
            "boolean(self::tr/*[@rowspan > 1])",
            "counts cells, but a cell with rowspan shifts the columns of the rows below it;"
            " select by class, or count from the end with :nth-last-child()",
        )


def is_placeholder(text: str) -> bool:
    """Return whether a text stands in for content that a script has yet to insert."""
    return _PLACEHOLDER.search(text[:_MAX_PLACEHOLDER_CHARS].strip()) is not None


def needs_javascript(page: str) -> bool:
    """Return whether a page has scripts but almost no text of its own."""
    texts = (piece.partition(">")[2] for piece in _HIDDEN.sub("<", page).split("<"))
    characters = sum(len(" ".join(text.split())) for text in texts)
    return _SCRIPT.search(page) is not None and characters < MIN_TEXT_CHARS


def near_selectors(selector: str, page: str) -> list[str]:
    """Return similar selectors that may match the page, best first."""
    names = {name for groups in _NAMES.findall(page) for name in "".join(groups).split()}
    tags = {tag.lower() for tag in _TAG.findall(page)}
    xpaths = _similar_xpaths(selector, names) if selector[:1] in "/.(@" and not re.match(r"\.[\w-]", selector) else None
    seen: dict[str, None] = {}
    if _FILTER_WITHOUT_COLON.search(selector):
        seen[f"{selector}:"] = None
    for candidate in xpaths if xpaths is not None else _similar_css(selector, names, tags):
        if candidate != selector:
            seen.setdefault(candidate)
    return list(seen)[:MAX_CANDIDATES]


def _similar_css(selector: str, names: Collection[str], tags: Collection[str]) -> Iterator[str]:
    suffix_match = _PSEUDO_ELEMENT.search(selector)
    path, suffix = (
        (selector[: suffix_match.start()], suffix_match.group().strip()) if suffix_match else (selector.strip(), "")
    )
    if suffix == "::text":
        yield f"{path} ::text"  # the text may be inside a child element

    def correct_name(match: re.Match[str]) -> str:
        prefix, name = match[1] or "", match[2]
        page_names = names if prefix else tags
        if name in page_names:
            return match.group()
        close = difflib.get_close_matches(name, sorted(page_names), n=1, cutoff=MIN_SIMILARITY)
        if close:
            return prefix + close[0]
        if not prefix and name in names:  # a class name without its dot
            return f".{name}"
        return match.group()

    corrected = _CSS_NAME.sub(correct_name, path)
    last = re.split(r"[\s>+~]+", corrected)[-1]
    bare = re.sub(r"\[[^\]]*\]|:[\w-]+(\([^)]*\))?", "", last)
    for shorter in (corrected, re.sub(r"\s*[>+~]\s*", " ", corrected), last, bare):
        if shorter:
            yield shorter + suffix
            if suffix == "::text":
                yield f"{shorter} ::text"
    for part in re.findall(r"[.#]?[\w-]+", bare):
        yield part + suffix


def _similar_xpaths(selector: str, names: Collection[str]) -> Iterator[str]:
    def correct_name(match: re.Match[str]) -> str:
        quote, name = match.groups()
        close = difflib.get_close_matches(name, sorted(names), n=1, cutoff=MIN_SIMILARITY)
        return f"{quote}{close[0]}{quote}" if close else match.group()

    corrected = _QUOTED.sub(correct_name, selector)
    yield corrected
    yield re.sub(r"@(class|id)\s*=\s*((['\"]).*?\3)", r"contains(@\1, \2)", corrected)
    plain = re.sub(r"\[[^\]]*\]", "", selector)
    yield plain
    yield re.sub(r"(?<![/.])/(?!/)", "//", plain)
