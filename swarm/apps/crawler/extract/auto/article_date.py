"""The choice of an article's date among all the dates on its page."""

from __future__ import annotations

import datetime
import itertools
import re
from collections.abc import Iterator
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from swarm.apps.crawler.extract.auto.byline import AFTER, MAX_LINE_CHARS, Byline
from swarm.apps.crawler.extract.auto.dates import find_dates
from swarm.apps.crawler.extract.auto.markup import Item, get_text, read_text
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.page_data import PageData

#: Other items whose dates are those of the page, unlike the date of a reviewed book.
_PAGE_TYPES: Final = ("WebPage", "MedicalWebPage", "Recipe")
_PUBLISHED_META: Final = re.compile(r"pub(?:lish(?:ed)?|lication)?[-_.]?(?:date|time|at)|date.?published|issued")
_DATE_META: Final = re.compile(r"(?:citation_|dc\.|dcterms\.|sailthru\.)?(?:date|created|date\.created)")
_SCRIPT_DATE: Final = re.compile(r'ubli(?:shed|cation|sh)(?:_?[aA]t|_?[dD]ate)?\\?"\s?:\s?\\?"(\d{4}-\d\d-\d\d)')
_DATE_ELEMENTS: Final = (
    ":is(time, [itemprop*=date], [class*=date i], [class*=time i], [class*=publish i], [class*=posted i],"
    " [class*=byline i], [class*=meta i])"
)
_UPDATED: Final = re.compile(r"updat|modif|edited|review|revis|aktualis|actualiz|mis à jour|aggiorn", re.IGNORECASE)
_PUBLISHED: Final = re.compile(r"publi|posted|created|written|veröffentl|geschrieben|erstellt", re.IGNORECASE)

#: Evidence that a printed date is the article's, chosen on the benchmark's tune split.
WEIGHTS: Final = {
    "near_headline": 3,
    "next_to_headline": 2,
    "after_text": 2,
    "date_element": 2,
    "published_label": 2,
    "only_date": 1,
    "short_line": 1,
    "unrelated": -3,
    "prose": -3,
}
MIN_SCORE: Final = 4
#: What other sources add to a date's score. Only a date in a clear byline outweighs the markup.
MARKUP_SCORE: Final = 7.5
URL_SCORE: Final = 4
SCRIPT_SCORE: Final = 3
#: The offsets from the headline, in paragraphs, of a date that is near it or next to it.
NEAR: Final = range(-8, 31)
NEXT: Final = range(5)
#: A summary may separate the headline from its date, but not the text.
MAX_SUMMARY_CHARS: Final = 400
SHORT_LINE_CHARS: Final = 60
MAX_PARAGRAPH_CHARS: Final = 350
MAX_ELEMENT_PARAGRAPHS: Final = 4


class PrintedDate(NamedTuple):
    """A visible date, with the evidence that it is the article's."""

    date: str
    score: int
    is_update: bool


class ArticleDates:
    """The dates that a page states for its article.

    Args:
        items: The schema.org items that describe the article.
        meta: The page's meta tags.
    """

    def __init__(self, page: HtmlPage, data: PageData, items: list[Item], meta: dict[str, str], byline: Byline) -> None:
        self._page = page
        self._byline = byline
        page_items = [item for name in _PAGE_TYPES for item in data.jsonld_by_type.get(name, [])[:1]]
        microdata = {read_text(element) for element in page.elements("meta[itemprop~=datePublished]")}
        #: The publication date in the markup.
        self.declared = _first_date(
            *(get_text(item, "datePublished") for item in items),
            *sorted(value for name, value in meta.items() if _PUBLISHED_META.search(name)),
            *(get_text(item, "datePublished") for item in page_items),
            *(microdata if len(microdata) == 1 else ()),
            *(value for name, value in meta.items() if _DATE_META.fullmatch(name)),
        )
        self._modified = _first_date(
            *(get_text(item, "dateModified") for item in items + page_items),
            *(value for name, value in meta.items() if _UPDATED.search(name)),
            *map(read_text, page.elements("meta[itemprop~=dateModified]")),
        )
        self._in_url = _first_date(urlsplit(data.url).path)
        #: The visible dates that may be the article's, best first.
        self.printed = sorted(self._score_printed_dates(), key=lambda printed: -printed.score)

    def choose(self) -> str | None:
        """Return the publication date with the most evidence, or else the printed date of an update."""
        scores: dict[str, float] = {}
        for date, score, is_update in self.printed:
            if not is_update and not self._is_superseded(date):
                scores.setdefault(date, score)
        for found, weight in (
            (self.declared, MARKUP_SCORE),
            (self._in_url, URL_SCORE),
            (None if self.declared else self._read_scripts(), SCRIPT_SCORE),
        ):
            if found:
                scores[found] = scores.get(found, 0) + weight
        return max(scores, key=scores.__getitem__, default=self.printed[0].date if self.printed else None)

    def _is_superseded(self, date: str) -> bool:
        """Return whether the markup gives a printed date as that of an update, or in another time zone."""
        if self.declared is None or date in (self.declared, self._in_url):
            return False
        difference = datetime.date.fromisoformat(date) - datetime.date.fromisoformat(self.declared)
        return date == self._modified or abs(difference.days) == 1

    def _read_scripts(self) -> str | None:
        found = {date for script in self._page.elements("script") for date in _SCRIPT_DATE.findall(script.text())}
        return _first_date(*found) if len(found) == 1 else None  # else the data describes other articles too

    def _score_printed_dates(self) -> Iterator[PrintedDate]:
        outline, headline = self._byline.outline, self._byline.headline
        marked: set[int] = set()
        timestamps: dict[int, str] = {}
        for element in self._page.elements(_DATE_ELEMENTS):
            if (span := outline.locate(element)) and len(span) <= MAX_ELEMENT_PARAGRAPHS:
                marked.update(span)
                if timestamp := next(filter(None, map(element.attributes.get, ("datetime", "content", "title"))), None):
                    timestamps.setdefault(span.start, timestamp)
        found = list(self._read_printed_dates(timestamps))
        distinct = {date for index, date, _ in found if len(outline.paragraphs[index].text) <= MAX_LINE_CHARS}
        prose = [0, *itertools.accumulate(paragraph.prose_chars for paragraph in outline.paragraphs)]
        for index, date, label in sorted(found, key=lambda entry: self._byline.measure_distance(entry[0])):
            first, last = sorted((index, headline))
            is_near = index - headline in NEAR and prose[last] - prose[first + 1] <= MAX_SUMMARY_CHARS
            text = outline.paragraphs[index].text
            is_update = _UPDATED.search(_PUBLISHED.split(label)[-1]) is not None
            signals = {
                "near_headline": is_near,
                "next_to_headline": index - headline in NEXT,
                "after_text": not is_near and -1 <= index - self._byline.end < AFTER,
                "date_element": index in marked,
                "published_label": not is_update and _PUBLISHED.search(label) is not None,
                "only_date": distinct == {date},
                "unrelated": self._byline.is_unrelated(index),
                "short_line": len(text) <= SHORT_LINE_CHARS,
                "prose": len(text) > (SHORT_LINE_CHARS if text.endswith(".") else MAX_LINE_CHARS),
            }
            if (score := sum(WEIGHTS[name] for name, is_present in signals.items() if is_present)) >= MIN_SCORE:
                yield PrintedDate(date, score, is_update)

    def _read_printed_dates(self, timestamps: dict[int, str]) -> Iterator[tuple[int, str, str]]:
        """Yield each date with the index of its paragraph and the text before it."""
        language = self._byline.root.attributes.get("lang") or ""
        texts = [paragraph.text for paragraph in self._byline.outline.paragraphs]
        for index, (previous, text) in enumerate(itertools.pairwise(["", *texts])):
            if len(text) > MAX_PARAGRAPH_CHARS:
                continue
            dates = list(find_dates(text, language))
            dates = dates or [(date, len(text)) for date, _ in find_dates(timestamps.get(index, ""), language)]
            for date, offset in dates:
                is_label = len(previous.split()) <= 3 and not re.search(r"\d", previous)
                yield index, date, f"{previous if is_label else ''} {text[:offset]}"


def _first_date(*texts: str | None) -> str | None:
    return next((date for text in texts for date, _ in find_dates(text or "")), None)
