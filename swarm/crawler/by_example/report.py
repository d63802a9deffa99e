"""The messages that tell what was learned, how it was checked, and why it may be wrong."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from swarm.crawler.by_example.evidence import Evidence, list_values
from swarm.crawler.extract.learning.learn import FRAGILE_COST, Candidate
from swarm.crawler.jobs.definition import JobDefinition, format_arguments
from swarm.formatting import shell

__all__: list[str] = []

MAX_SHOWN_CHARS: Final = 50


def describe_learning(evidence: Evidence, fields: Mapping[str, str], *, check: bool) -> Iterator[str]:
    """Yield the lines of the report. The dashboard's preview reads the options from the second."""
    yield f"learned from {evidence.url}" + (f", which has {evidence.row_count} rows:" if evidence.each else ":")
    options = {"each": evidence.each} if evidence.each else {}
    yield f"  {shell.join(format_arguments({**options, 'extract': fields}))}"
    rows = [row for rows in evidence.similar.values() for row in rows]
    if rows:
        yield f"checked on {', '.join(evidence.similar)}:"
        for name, expression in fields.items():
            values = list_values(rows, expression)
            example = f", such as {_shorten(values[-1])}" if values else ""
            yield f"  {name}: found in {len(values)} of {len(rows)} {'rows' if evidence.each else 'pages'}{example}"
    elif check:
        yield "not checked on other pages, because no similar page was found"
    yield from (f"  skipped {error}" for error in evidence.errors)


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
    for url, rows in evidence.other.items():
        found = [name for name, candidate in chosen.items() if list_values(rows, candidate.expression)]
        if found and set(found) >= set(job["require"]):
            missing = [name for name in chosen if name not in found]
            option = f"--require {shell.quote(missing[0])}" if missing else "--extract-from"
            yield f"{url} looks like another kind of page, but also gives a row; to skip such pages, use {option}"


def _shorten(value: object) -> str:
    text = repr(value)
    return text if len(text) <= MAX_SHOWN_CHARS else f"{text[:MAX_SHOWN_CHARS]}…"
