"""What may help where a selector finds nothing: selectors close to it, and whether the page is made by scripts.

These are guesses over the text of a page, for a person to look at; whether one finds something the parser says.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Collection, Iterator
from typing import Final

__all__ = ["MAX_CANDIDATES", "is_made_by_scripts", "near_selectors"]

#: For one selector; each costs a search of the page.
MAX_CANDIDATES: Final = 12
#: A page that a person can read has more text than this, unless scripts bring it.
FEW_CHARACTERS: Final = 250
#: As like as "h1" and "h2", "price" and "prices", "product-title" and "producttitle".
CLOSENESS: Final = 0.5

#: What is in these isn't read by people.
_HIDDEN: Final = frozenset({"script", "style", "noscript", "template", "svg", "head"})
_TAG_BEGINNING: Final = re.compile(r"(/?)([a-zA-Z][\w:-]*)")
_TAG: Final = re.compile(r"<([a-zA-Z][\w:-]*)")
#: A script that isn't run, such as JSON-LD.
_DATA: Final = re.compile(r"[^>]*\btype\s*=[\s\"']*[\w/+.-]*json", re.IGNORECASE)
_NAMES: Final = re.compile(r"\b(?:class|id)\s*=\s*(?:\"([^\"]*)\"|'([^']*)'|([^\s\"'>]+))", re.IGNORECASE)
#: What a CSS selector takes of an element, at its end.
_TAKEN: Final = re.compile(r"\s*::[\w-]+(?:\([^)]*\))?\s*$")
_CSS_NAME: Final = re.compile(r"(?:([.#])|(?<![\w.#:\['\"-]))([a-zA-Z_][\w-]*)(?![\w(=-])")
_QUOTED: Final = re.compile(r"(['\"])([^'\"]+)\1")
_BY_COLUMN: Final = re.compile(r":(?:nth|first)-(?:child|of-type)|\bt[dh]\[\d|^t[dh]\b(?![.#:\[])")


def list_row_traps(selector: str) -> Iterator[tuple[str, str]]:
    """Yield the ways in which a selector may match the wrong element of a row.

    Each is an XPath that is true for an affected row, and the warning to show then.
    """
    from swarm.extract.selectors import read_selector

    parsed = read_selector("field", selector, in_row=True)
    if parsed.css and parsed.html and not parsed.attribute and (elements := _TAKEN.sub("", selector)):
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


def is_made_by_scripts(page: str) -> bool:
    """Whether there is hardly any text before scripts run."""
    hidden, has_scripts, characters = "", False, 0
    for piece in page.split("<"):
        tag = _TAG_BEGINNING.match(piece)
        closes, name = (bool(tag[1]), tag[2].lower()) if tag else (False, "")
        has_scripts = has_scripts or (name == "script" and not closes and not _DATA.match(piece))
        if hidden:
            hidden = "" if closes and name == hidden else hidden
        elif name in _HIDDEN and not closes:
            hidden = name
        if not hidden:
            characters += len(" ".join(piece.partition(">")[2].split()))
    return has_scripts and characters < FEW_CHARACTERS


def near_selectors(selector: str, page: str) -> list[str]:
    """Selectors that look like this one and may find something in the page, the nearest first."""
    names = {name for found in _NAMES.findall(page) for name in "".join(found).split()}
    tags = {tag.lower() for tag in _TAG.findall(page)}
    made = _near_xpaths(selector, names) if selector[:1] in "/.(@" and not re.match(r"\.[\w-]", selector) else None
    seen: dict[str, None] = {}
    for candidate in made if made is not None else _near_css(selector, names, tags):
        if candidate != selector:
            seen.setdefault(candidate)
    return list(seen)[:MAX_CANDIDATES]


def _near_css(selector: str, names: Collection[str], tags: Collection[str]) -> Iterator[str]:
    found = _TAKEN.search(selector)
    path, taken = (selector[: found.start()], found.group().strip()) if found else (selector.strip(), "")
    if taken == "::text":
        yield f"{path} ::text"  # the text may be in a link or in bold

    def like(known: re.Match[str]) -> str:
        kind, name = known[1] or "", known[2]
        here = names if kind else tags
        if name in here:
            return known.group()
        close = difflib.get_close_matches(name, sorted(here), n=1, cutoff=CLOSENESS)
        if close:
            return kind + close[0]
        if not kind and name in names:  # the dot was forgotten
            return f".{name}"
        return known.group()

    respelled = _CSS_NAME.sub(like, path)
    last = re.split(r"[\s>+~]+", respelled)[-1]
    bare = re.sub(r"\[[^\]]*\]|:[\w-]+(\([^)]*\))?", "", last)
    for shorter in (respelled, re.sub(r"\s*[>+~]\s*", " ", respelled), last, bare):
        if shorter:
            yield shorter + taken
            if taken == "::text":
                yield f"{shorter} ::text"
    for part in re.findall(r"[.#]?[\w-]+", bare):
        yield part + taken


def _near_xpaths(selector: str, names: Collection[str]) -> Iterator[str]:
    def like(known: re.Match[str]) -> str:
        quote, name = known.groups()
        close = difflib.get_close_matches(name, sorted(names), n=1, cutoff=CLOSENESS)
        return f"{quote}{close[0]}{quote}" if close else known.group()

    respelled = _QUOTED.sub(like, selector)
    yield respelled
    yield re.sub(r"@(class|id)\s*=\s*((['\"]).*?\3)", r"contains(@\1, \2)", respelled)
    plain = re.sub(r"\[[^\]]*\]", "", selector)
    yield plain
    yield re.sub(r"(?<![/.])/(?!/)", "//", plain)
