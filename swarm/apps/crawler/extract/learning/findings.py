"""The results of this package's searches, which callers read without importing a parser."""

from __future__ import annotations

from typing import Final, TypedDict

import attrs
import msgspec

#: The number of a page's rows that are compared.
MAX_ROWS: Final = 100


class Finding(msgspec.Struct, frozen=True):
    """The outcome of the search for one selector.

    Args:
        selector: The verified selector, or None.
        evidence: What supports the selector, as a clause that follows it. Otherwise, why none was verified.
    """

    selector: str | None
    evidence: str


@attrs.frozen
class Candidate:
    """A verified field expression.

    Args:
        expression: The expression, as for ``-e``.
        cost: An estimate of how likely it is to fail on other pages.
        hits: The number of known values that it returns.
        surplus: The fullest row's number of matches, minus the usual number. For a whole page, that number is 1.
    """

    expression: str
    cost: float
    hits: int
    surplus: int = 0


class Endpoint(msgspec.Struct, frozen=True):
    """The selectors that read fields from a response.

    Args:
        index: The response's position among those that were searched.
        each: The row selector, or None for a single row.
        fields: The selectors of the fields that the response holds.
        items: The number of rows that the selectors read.
    """

    index: int
    each: str | None
    fields: dict[str, str]
    items: int


class Proposal(TypedDict):
    """The selectors that were learned from examples.

    Attributes:
        each: The given or detected row selector.
        row_count: The number of rows on the page.
        sampled_each: The row selector, limited to the first rows of a long list.
        candidates: The ranked candidates by field.
    """

    each: str | None
    row_count: int
    sampled_each: str | None
    candidates: dict[str, list[Candidate]]


class PageKinds(TypedDict):
    """Sampled pages by kind, and the CSS selectors that only pages of the example's kind match.

    ``markers`` and ``hints`` are empty unless they also keep a page that has only the fields of an unwanted one.

    Attributes:
        same: The URLs of the example's kind.
        other: The URLs of other kinds.
        unwanted: Those others that give a row.
        markers: Selectors that match the templates around the values.
        hints: Selectors that match elsewhere on the page.
    """

    same: list[str]
    other: list[str]
    unwanted: list[str]
    markers: list[str]
    hints: list[str]
