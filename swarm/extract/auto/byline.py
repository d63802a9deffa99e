"""The author and publication date that a reader sees around an article."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

import attrs
from selectolax.lexbor import LexborNode

from swarm.extract.auto.dates import find_dates
from swarm.extract.auto.outline import Outline
from swarm.extract.boilerplate import describe

#: How many paragraphs before and after the headline, or after the text, a byline can be.
BEFORE: Final = 4
AFTER: Final = 12
#: A longer paragraph is prose, whose dates and names are its subject.
MAX_LINE_CHARS: Final = 140
MAX_NAME_WORDS: Final = 5

_AUTHOR_ELEMENTS: Final = (
    ":is([rel~=author], [itemprop~=author], [class*=author i], [class*=byline i], [class*=writer i],"
    ' a[href*="/author"], [data-testid*=author i])'
)
_BY: Final = (
    r"(?:(?:written|authored|posted|published|words|text|story|article)\s)?by\b|(?:von|par|por|door|autor|authors?)\b"
)
_CREDIT: Final = re.compile(
    rf"(?:^|(?<=[\d|•·,—–-])\s?|(?<=[ap]m)\s)(?:{_BY})\s?:?\s?|\bwritten by\s?:?\s?", re.IGNORECASE
)
_NAME_LABEL: Final = re.compile(rf"^\W*(?:(?:about(?:\sthe)?\s)?(?:{_BY})|about\b|.*posts by\b)?\W*", re.IGNORECASE)
_NAME_END: Final = re.compile(
    r"[|•·/(*—–]|\s-\s|\s(?:on|in|at|am|is)\s|\b(?i:last|updated|published|posted|reviewed|edited)\b|\s\d[\d\W]"
)
_NAME_SEPARATOR: Final = re.compile(r",|\s(?:and|&|und|et)\s")
_UPDATED: Final = re.compile(r"updat|modif|edited|review|revis|aktualis|actualiz|mis à jour|aggiorn", re.IGNORECASE)
_PUBLISHED: Final = re.compile(r"publi|posted|created", re.IGNORECASE)
_UNRELATED: Final = re.compile(r"(?<![a-z])(?:comments?|related|recent|latest|card|teaser|next|prev|previous)(?![a-z])")


@attrs.frozen
class Byline:
    """The short paragraphs around the headline and after the text.

    Args:
        outline: The page.
        root: Its ``html`` element.
        headline: The index of the headline's paragraph.
        end: The index of the last paragraph of the text.
    """

    outline: Outline
    root: LexborNode
    headline: int
    end: int

    def find_authors(self) -> Iterator[tuple[str, bool]]:
        """Yield each byline's names, nearest first, and whether a word such as "by" introduces them."""
        named: dict[int, list[LexborNode]] = {}
        for element in self.root.css(_AUTHOR_ELEMENTS):
            if (span := self.outline.locate(element)) and len(span) <= BEFORE:
                named.setdefault(span.start, []).append(element)
        for index in self._list_lines():
            text = self.outline.paragraphs[index].text
            if credit := _CREDIT.search(text):
                following = self.outline.paragraphs[index + 1 : index + 2]
                if names := _read_names(text[credit.end() :] or "".join(line.text for line in following)):
                    yield names, True
            for element in sorted(named.get(index, []), key=lambda element: element.tag != "a"):
                if names := _read_names(_first_text(element)):
                    yield names, False

    def find_dates(self) -> Iterator[tuple[str, bool]]:
        """Yield each date, nearest first, and whether it is labelled as that of an update."""
        language = self.root.attributes.get("lang") or ""
        times: dict[int, LexborNode] = {}
        for element in self.root.css("time[datetime], abbr.published[title]"):
            if span := self.outline.locate(element):
                times.setdefault(span.start, element)
        for index in self._list_lines():
            text = self.outline.paragraphs[index].text
            label = self.outline.paragraphs[index - 1].text if index else ""
            label = label if len(label.split()) <= 3 and not re.search(r"\d", label) else ""
            dates = list(find_dates(text, language))
            if not dates and index in times:
                attributes = times[index].attributes
                value = attributes.get("datetime") or attributes.get("title") or ""
                dates = [(date, len(text)) for date, _ in find_dates(value, language)]
            for date, offset in dates:
                yield date, _is_update(f"{label} {text[:offset]}")

    def _list_lines(self) -> list[int]:
        after = range(self.headline + 1, self.headline + 1 + AFTER)
        before = range(self.headline - 1, self.headline - 1 - BEFORE, -1)
        near = sorted([*after, *before], key=lambda index: max(index - self.headline, 2 * (self.headline - index)))
        paragraphs = self.outline.paragraphs
        return [
            index
            for index in dict.fromkeys([*near, *range(self.end - 1, self.end + AFTER)])
            if 0 <= index < len(paragraphs)
            and len(paragraphs[index].text) <= MAX_LINE_CHARS
            and not self._is_unrelated(paragraphs[index].element)
        ]

    def _is_unrelated(self, element: LexborNode | None) -> bool:
        while element is not None and self.headline not in (self.outline.locate(element) or [self.headline]):
            if _UNRELATED.search(describe(element)):
                return True
            element = element.parent
        return False


def _first_text(element: LexborNode) -> str:
    """Return an element's first text that is not just a label. A job title or a biography often follows the name."""
    texts = (node.text_content or "" for node in element.traverse(include_text=True) if node.is_text_node)
    return next(filter(clean_name, texts), "")


def _is_update(label: str) -> bool:
    return _UPDATED.search(_PUBLISHED.split(label)[-1]) is not None


def clean_name(text: str) -> str | None:
    """Return a declared author without its label, or None if it is a URL, an address or an ID."""
    name = _NAME_LABEL.sub("", " ".join(text.split()))
    return None if re.search(r"://|@|www\.|^[\da-f-]*\d[\da-f-]*$", text) else name or None


def _read_names(text: str) -> str | None:
    """Return the names at the start of a byline, without the role, date or category that follows."""
    text = clean_name(text) or ""
    if re.match(r"\w{3,9}\.? \d\d?\b|\d\d?\b", text):  # a date without a year
        return None
    text = _NAME_END.split(text[: next((offset for _, offset in find_dates(text)), None)])[0]
    names = [name.strip(" ,.:;-") for name in _NAME_SEPARATOR.split(text)]
    if not re.search(r"\s(?:and|&|und|et)\s", text):
        del names[1:]
    return ", ".join(filter(None, names)) if _is_name(names[0]) else None


def _is_name(text: str) -> bool:
    words = text.split()
    return 0 < len(words) <= MAX_NAME_WORDS and (len(words) == 1 or 2 * sum(map(str.islower, words)) < len(words))
