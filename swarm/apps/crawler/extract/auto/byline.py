"""The byline that a reader sees around an article."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

import attrs
from selectolax.lexbor import LexborNode

from swarm.apps.crawler.extract.auto.body.layout import Paragraph
from swarm.apps.crawler.extract.auto.dates import find_dates
from swarm.apps.crawler.extract.auto.outline import Outline
from swarm.apps.crawler.extract.boilerplate import describe

#: How many paragraphs before and after the headline, or after the text, a byline can be.
BEFORE: Final = 6
AFTER: Final = 12
#: How many paragraphs are searched from the start of the text backwards.
BEFORE_TEXT: Final = 3
#: A longer paragraph is prose, whose dates and names are its subject.
MAX_LINE_CHARS: Final = 140
MAX_NAME_WORDS: Final = 5
_MAX_DATE_CHARS: Final = len("Wednesday, September 30, 2024")

_AUTHOR_ELEMENTS: Final = (
    ":is([rel~=author], [itemprop~=author], [class*=author i], [class*=byline i], [class*=writer i],"
    ' a[href*="/author"], [data-testid*=author i])'
)
_BEFORE_BY: Final = r"(?:written|authored|posted|published|added|submitted|words|text|story|article)"
_BY: Final = rf"(?:{_BEFORE_BY}\s)?by\b(?!-)|auth?ors?\s?(?::|$)"
_FOREIGN_BY: Final = r"(?:von|par|por|door)"
_CREDIT: Final = re.compile(
    rf"(?:(?:^|(?<=[\d|•·,—–])\s?|(?<=[ap]m|\s-)\s)(?:{_BY}|{_FOREIGN_BY}(?:\s|$))|\bwritten by)[\s:]*", re.IGNORECASE
)
_NAME_LABEL: Final = re.compile(rf"^\W*(?:(?:about(?:\sthe)?\s)?(?:{_BY})|about\b|.*posts by\b)?\W*", re.IGNORECASE)
#: A date without a value, such as "2 years, 3 months ago".
_AGE: Final = re.compile(r"\s(?:(?:about|almost|over|less than)\s)?(?:(?:an?|\d+)\s\w+,?\s){1,2}ago\b")
_NAME_END: Final = re.compile(
    r"[|•·/(<*—–]|\s-\s|\s(?:on|in|at|am|is)\s|\b(?i:last|updated|published|posted|reviewed|edited)\b|\s\d[\d\W]"
)
_NAME_SEPARATOR: Final = re.compile(r",|\s(?:and|&|und|et)\s")
_UNRELATED: Final = re.compile(r"(?<![a-z])(?:comments?|related|recent|latest|card|teaser|next|prev|previous)(?![a-z])")
#: The names in these elements are those of photographers.
_CAPTION: Final = re.compile(r"caption|(?:image|photo)[-_ ]*(?:byline|credit|author)")
_ARTICLE_FRAME: Final = re.compile(r"^main|article|post|entry")
_SITE_FRAME: Final = re.compile(r"footer|masthead|sidebar|^aside|^header|copyright")


@attrs.frozen
class Byline:
    """The short paragraphs around the headline and after the text.

    Args:
        outline: The page.
        root: Its ``html`` element.
        headline: The index of the headline's paragraph.
        end: The index of the last paragraph of the text.
        start: The index of its first paragraph.
    """

    outline: Outline
    root: LexborNode
    headline: int
    end: int
    start: int = 0

    def find_authors(self) -> Iterator[str]:
        """Yield the names of each byline, nearest first."""
        named: dict[int, list[LexborNode]] = {}
        for element in self.root.css(_AUTHOR_ELEMENTS):
            if (span := self.outline.locate(element)) and len(span) <= BEFORE:
                named.setdefault(span.start, []).append(element)
        for index in self._list_lines():
            text = self.outline.paragraphs[index].text
            if _is_caption(self.outline.paragraphs[index]):
                continue
            if credit := _CREDIT.search(text):
                following = self.outline.paragraphs[index + 1 : index + 2]
                if names := _read_names(text[credit.end() :] or "".join(line.text for line in following)):
                    yield names
            for element in sorted(named.get(index, []), key=lambda element: element.tag != "a"):
                if names := _read_names(_first_text(element)):
                    yield names

    def states_age(self) -> bool:
        """Return whether a byline gives the article's age instead of its date."""
        for index in self._list_lines():
            text = self.outline.paragraphs[index].text
            credit = _CREDIT.match(text)
            age = _AGE.search(text)
            if credit and age and age.end() == len(text) and _is_name(text[credit.end() : age.start()]):
                return True
        return False

    def is_byline(self, index: int) -> bool:
        """Return whether a paragraph only credits an author or states a date, as in "By Ann Lee"."""
        paragraph = self.outline.paragraphs[index]
        text = paragraph.text
        if len(text) > MAX_LINE_CHARS or text.endswith("."):
            return False
        if credit := _CREDIT.match(text):
            # A heading such as "By Land and Sea" has no link to an author.
            is_title = paragraph.is_heading and not 0 < paragraph.link_chars < len(text)
            return not is_title and _read_names(text[credit.end() :]) is not None
        return not paragraph.is_heading and len(text) <= _MAX_DATE_CHARS and any(find_dates(text))

    def measure_distance(self, index: int) -> int:
        """Return a paragraph's distance from the headline. It counts double above, where bylines are rarer."""
        return max(index - self.headline, 2 * (self.headline - index))

    def _list_lines(self) -> list[int]:
        paragraphs = self.outline.paragraphs
        near = sorted(
            [*range(self.headline + 1, self.headline + 1 + AFTER), *range(self.headline - BEFORE, self.headline)],
            key=self.measure_distance,
        )
        # A menu may separate the text from its headline. A line that far away needs a link to be a byline.
        before_text = range(self.start, max(self.start - BEFORE_TEXT, 0), -1)
        linked = [index for index in before_text if paragraphs[index].link_chars]
        return [
            index
            for index in dict.fromkeys([*near, *linked, *range(self.end - 1, self.end + AFTER)])
            if 0 <= index < len(paragraphs)
            and len(paragraphs[index].text) <= MAX_LINE_CHARS
            and not self.is_unrelated(index)
        ]

    def is_unrelated(self, index: int) -> bool:
        """Return whether a paragraph belongs to another article, a comment or the site as a whole."""
        element: LexborNode | None = self.outline.paragraphs[index].element
        is_framed = False
        while element is not None and self.headline not in (self.outline.locate(element) or [self.headline]):
            names = describe(element)
            if _UNRELATED.search(names):
                return True
            is_framed = is_framed or _SITE_FRAME.search(names) is not None
            element = element.parent
        # An article may have its own header and footer.
        while is_framed and element is not None:
            is_framed = element.tag == "body" or not _ARTICLE_FRAME.search(describe(element))
            element = element.parent
        return is_framed


def _is_caption(paragraph: Paragraph) -> bool:
    elements = (paragraph.start, paragraph.element, paragraph.element.parent)
    return any(_CAPTION.search(describe(element)) for element in elements if element and element.is_element_node)


def _first_text(element: LexborNode) -> str:
    """Return an element's first text that is not just a label. A job title or a biography often follows the name."""
    nodes = (node for node in element.traverse(include_text=True) if node.is_text_node)
    texts = (node.text_content or "" for node in nodes if node.parent and node.parent.tag != "time")
    return next((text for text in texts if clean_name(text) and not _CREDIT.fullmatch(text.strip())), "")


def clean_name(text: str) -> str | None:
    """Return a declared author without its label, or None if it is a URL, an address or an ID."""
    name = _NAME_LABEL.sub("", " ".join(text.split()))
    return None if re.search(r"://|@|www\.|^[\da-f-]*\d[\da-f-]*$", text) else name or None


def _read_names(text: str) -> str | None:
    """Return the names at the start of a byline, without the role, date or category that follows."""
    text = _AGE.split(clean_name(text) or "")[0]
    if re.match(r"\w{3,9}\.? \d\d?\b|\d\d?\b", text):  # a date without a year
        return None
    text = _NAME_END.split(text[: next((offset for _, offset in find_dates(text)), None)])[0]
    names = [name.strip(" ,.:;-") for name in _NAME_SEPARATOR.split(text)]
    if not re.search(r"\s(?:and|&|und|et)\s", text):
        del names[1:]
    return ", ".join(filter(None, names)) if _is_name(names[0]) else None


def _is_name(text: str) -> bool:
    words = text.split()
    if not 0 < len(words) <= MAX_NAME_WORDS or ":" in text:  # a colon follows another role, as in "Photo: Bo Chen"
        return False
    return len(words) == 1 or 2 * sum(map(str.islower, words)) < len(words)
