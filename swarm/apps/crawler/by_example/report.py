"""The messages that tell what was learned, how it was checked, and why it may be wrong."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Final

from swarm.apps.crawler.by_example.evidence import Evidence, list_values
from swarm.apps.crawler.extract.learning.findings import Candidate
from swarm.apps.crawler.extract.learning.learn import FRAGILE_COST, MIN_EXCERPT_CHARS
from swarm.apps.crawler.extract.learning.locate import fold
from swarm.apps.crawler.extract.learning.paths import POSITION_COST
from swarm.apps.crawler.extract.parse import is_found
from swarm.apps.crawler.extract.required import ROW_CONDITION
from swarm.apps.crawler.jobs.definition import JobDefinition, format_arguments
from swarm.apps.crawler.jobs.options import OPTIONS
from swarm.system.text import shell

MAX_SHOWN_CHARS: Final = 50
MAX_SHOWN_URLS: Final = 3
#: If every field leaves this many values unread, they are other items.
MIN_SURPLUS: Final = 3


def describe_learning(
    evidence: Evidence, fields: Mapping[str, str], job: JobDefinition, *, check: bool
) -> Iterator[str]:
    """Yield the lines of the report. The dashboard's preview reads the options from the second."""
    yield f"learned from {evidence.url}" + (f", which has {evidence.row_count} rows:" if evidence.each else ":")
    options = {"each": evidence.each} if evidence.each else evidence.kind_options
    yield f"  {shell.join(format_arguments({**options, 'extract': fields}))}"
    for name in evidence.kind_options:
        yield f"{OPTIONS[name].flag} leaves out pages of other kinds, such as {evidence.unwanted[-1]}"
    if not job.each and (condition := ROW_CONDITION.fullmatch(evidence.each or "")):
        yield f"--each leaves out every {condition['element']} that contains none of these: {condition['parts']}"
    rows = [row for rows in evidence.similar.values() for row in rows]
    if rows:
        yield f"checked on {_list_urls([*evidence.similar])}:"
        for name, expression in fields.items():
            values = list_values(rows, expression)
            example = f", such as {_shorten(values[-1])}" if values else ""
            yield f"  {name}: found in {len(values)} of {len(rows)} {'rows' if evidence.each else 'pages'}{example}"
    elif check:
        yield "not checked on other pages, because no similar page was found"
    yield from (f"  skipped {subject}: {error}" for subject, error in evidence.errors.items())


def list_warnings(evidence: Evidence, chosen: Mapping[str, Candidate], job: JobDefinition) -> Iterator[str]:
    """Yield the reasons to doubt the chosen selectors."""
    similar = [row for rows in evidence.similar.values() for row in rows]
    if evidence.unmatched and not similar:
        yield (
            f"the selectors miss most fields on {evidence.unmatched[0]} and hold on no other page; "
            "take the examples from another page, or edit the selectors"
        )
    for name, candidate in chosen.items():
        values = list_values(similar, candidate.expression)
        if similar and not values:
            yield f"{name} was not found on any similar page"
        elif 2 * len(values) < len(similar):
            yield f"{name} was not found in most of the checked {'rows' if evidence.each else 'pages'}"
        elif len(values) > 1 and all(one == evidence.own[0][candidate.expression] for one in values):
            yield f"{name} has the same value on every checked page, so its selector may match the wrong element"
        if candidate.cost >= FRAGILE_COST:
            yield f"{name} is selected by its position or the text around it, which may differ on other pages"
        yield from islice(_list_disagreements(evidence, name, candidate.expression), 1)
    yield from _list_row_warnings(evidence, chosen, job)


def _list_disagreements(evidence: Evidence, name: str, chosen: str) -> Iterator[str]:
    """Yield the values for which a reliable selector that also fits the example gives another one."""
    rows = [(url, row) for url, page in evidence.similar.items() for row in page]
    for rival in (one.expression for one in evidence.candidates[name] if one.cost < POSITION_COST):
        is_constant = all(row[rival] == evidence.own[0][rival] for _, row in rows)  # as in a menu
        if is_constant or any(_differ(row[chosen], row[rival]) for row in evidence.own):
            continue
        for url, row in rows:
            if _differ(row[chosen], row[rival]):
                yield (
                    f"{name} is {_shorten(row[chosen])} on {url}, but {rival} also fits the example and gives "
                    f"{_shorten(row[rival])}; if that is right, take the examples from that page"
                )


def _differ(one: object, other: object) -> bool:
    """Return whether two values conflict. A text does not conflict with an excerpt."""
    if isinstance(one, str) and isinstance(other, str):
        short, long = sorted((fold(text).rstrip(".…") for text in (one, other)), key=len)
        return short not in ("", long) and (len(short) < MIN_EXCERPT_CHARS or short not in long)
    return is_found(one) and is_found(other) and one != other


def _list_row_warnings(evidence: Evidence, chosen: Mapping[str, Candidate], job: JobDefinition) -> Iterator[str]:
    """Yield the signs of too few or too many rows."""
    if (evidence.each or len(chosen) > 1) and all(one.surplus >= MIN_SURPLUS for one in chosen.values()):
        yield (
            f"{'a row' if evidence.each else 'the page'} seems to have several items, but only one is extracted; "
            f"to choose the rows, use {job.spell(OPTIONS['each'])}"
        )
    if evidence.excluded:
        yield (
            f"{evidence.each} leaves out elements that may be rows on {_list_urls(evidence.excluded)}; "
            f"to choose the rows, use {job.spell(OPTIONS['each'])}"
        )
    if evidence.unwanted and not evidence.kind_options:
        yield (
            f"{evidence.unwanted[-1]} looks like another kind of page, but also gives a row; "
            f"to choose pages by their URLs, use {job.spell(OPTIONS['extract_from'])}"
        )


def _list_urls(urls: list[str]) -> str:
    shown = ", ".join(urls[:MAX_SHOWN_URLS])
    return f"{shown} and {len(urls) - MAX_SHOWN_URLS} more" if len(urls) > MAX_SHOWN_URLS else shown


def _shorten(value: object) -> str:
    text = repr(value)
    return text if len(text) <= MAX_SHOWN_CHARS else f"{text[:MAX_SHOWN_CHARS]}…"
