"""Field expressions learned from example values.

``locate`` finds the places that hold a value, and ``paths`` proposes selectors for them. Every proposal is then run
with the ordinary extraction code, so a learned expression behaves exactly like a written one.
"""

from __future__ import annotations

import re
import statistics
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

import attrs

from swarm.apps.crawler.extract.fields import read_field, selector_of
from swarm.apps.crawler.extract.learning.findings import Candidate
from swarm.apps.crawler.extract.learning.locate import (
    Match,
    Value,
    find_matches,
    find_queries,
    fold,
    is_same,
    query_json,
)
from swarm.apps.crawler.extract.learning.paths import (
    iter_ancestors,
    list_follower_selectors,
    list_followers,
    list_selectors,
)
from swarm.apps.crawler.extract.parse import is_found, records_of
from swarm.apps.crawler.extract.values import number_in
from swarm.apps.crawler.extract.visible_text import list_struck
from swarm.errors import MalformedInput

if TYPE_CHECKING:
    from selectolax.lexbor import LexborNode

    from swarm.apps.crawler.extract.html_tree import HtmlPage
    from swarm.apps.crawler.extract.page_data import PageData

#: How many values proposals are made from. The others only verify them.
MAX_SEEDS: Final = 4
#: Per value. A short value such as "5" can occur hundreds of times.
MAX_MATCHES: Final = 60
#: Limits on the proposals that are run, in total and for one place, and on the results.
MAX_PROPOSALS: Final = 400
MAX_PER_MATCH: Final = 3
MAX_CANDIDATES: Final = 24
#: The selector also matches elements with other values, so it relies on their order.
AMBIGUITY_COST: Final = 2.5
#: Menus and sidebars mention values that belong to other pages.
BOILERPLATE_COST: Final = 3.0
#: The selector contains the value, as ``.brand-acme`` does.
VALUE_COST: Final = 6.0
#: A number is read from among words, although the row also has it on its own.
EMBEDDED_COST: Final = 6.0
#: The expression contains a word of the field's name.
NAME_BONUS: Final = 2.0
#: For the share of rows in which a field is empty.
EMPTY_ROWS_COST: Final = 8.0
#: For the share of similar pages without a value. It is less than the cost of a position, because a field can be
#: optional, and a position would then give a wrong value.
MISS_COST: Final = 3.5
#: The expression gives no other value on any page, so it may match a menu or the site's name.
CONSTANT_COST: Final = 2.0
OTHER_PAGE_COST: Final = 3.0
#: On a similar page, the expression gives only the start of a text, from metadata or its first paragraph.
EXCERPT_COST: Final = 10.0
#: A shorter value is a name, which another element may extend with a label.
MIN_EXCERPT_CHARS: Final = 80
#: The expression gives the value in another case, although the page also has it as the user wrote it.
OTHER_CASE_COST: Final = 3.0
#: In some rows, the expression gives a value that is struck out, such as a former price.
STRUCK_COST: Final = 7.0
#: From this cost on, an expression is worth a warning.
FRAGILE_COST: Final = 7.0
#: Complete paths, which always find their element.
_LAST_RESORT: Final = ("body > ", "/html/", ":scope", "./")
_POSITION: Final = re.compile(r":nth-of-type\(\d+\)|^\w+ \+ ")
#: Unlike the cells of a table, more paragraphs than this are unusual even if every row has them.
MAX_USUAL_PARAGRAPHS: Final = 3
_SENTENCE_END: Final = re.compile(r"[^.][.!?。]$")
_SYNONYMS: Final = dict.fromkeys(("name", "title"), r"name(?!=)|title|headline|\bh1\b")
_BOILERPLATE: Final = re.compile(r"(?<![a-z])(?:nav|aside|footer|menu|sidebar|related|comments?)(?![a-z])")


@attrs.frozen
class Sample:
    """A page and the known values of one field: one value, or one per row. None stands for an unknown value."""

    page: HtmlPage
    data: PageData
    values: Sequence[Any]


def learn_field(name: str, samples: Sequence[Sample], *, each: str | None = None) -> list[Candidate]:
    """Return the expressions that give at least one known value: those with the most hits first, then the cheapest.

    Args:
        name: The field's name. Selectors that mention it are preferred.
        samples: The pages. A value is a string, a number, or a list of these for ``all:``.
        each: The row selector, which the expressions are relative to.
    """
    proposals: dict[str, tuple[float, str]] = {}
    seeds = ((sample, index) for sample in samples for index, value in enumerate(sample.values) if is_found(value))
    for found in islice(filter(None, (list(propose_expressions(name, *seed, each)) for seed in seeds)), MAX_SEEDS):
        for expression, cost, place in found:
            earlier = proposals.get(expression, (cost, place))
            proposals[expression] = min(earlier, (cost, place), key=itemgetter(0))  # a place's ID has no stable order
    candidates: list[Candidate] = []
    verified: list[tuple[str, int]] = []
    ranked = sorted(
        filter(str.isprintable, proposals),
        key=lambda expression: (proposals[expression][0], len(expression), expression),
    )
    struck = [_list_struck(sample, each) for sample in samples]
    other_case: set[str] = set()
    known = sum(is_found(value) for sample in samples for value in sample.values)
    for expression in ranked[:MAX_PROPOSALS] + [one for one in ranked[MAX_PROPOSALS:] if one.startswith(_LAST_RESORT)]:
        cost, place = proposals[expression]
        if sum(one.hits == known and one.cost <= cost for one in candidates) >= MAX_CANDIDATES:
            break
        if verified.count((place, known)) < MAX_PER_MATCH and (run := _verify(expression, cost, samples, each)):
            one, values = run
            if any(map(_has_struck, values, struck)):
                one = attrs.evolve(one, cost=one.cost + STRUCK_COST)
            if any(map(_differs_in_case, values[0], samples[0].values)):
                other_case.add(expression)
            candidates.append(one)
            if one.cost < cost + AMBIGUITY_COST:
                verified.append((place, one.hits))
    if any(one.expression not in other_case and one.cost < FRAGILE_COST for one in candidates):
        candidates = [
            attrs.evolve(one, cost=one.cost + OTHER_CASE_COST * (one.expression in other_case)) for one in candidates
        ]
    return sorted(candidates, key=lambda one: (-one.hits, one.cost, len(one.expression)))[:MAX_CANDIDATES]


def choose_candidate(
    candidates: Sequence[Candidate],
    own: Sequence[Mapping[str, Any]],
    similar: Sequence[Mapping[str, Any]],
    other: Sequence[Mapping[str, Any]],
) -> Candidate:
    """Return the candidate that holds best on pages whose values are unknown.

    Args:
        candidates: The candidates of one field.
        own: The rows of the page with the example. A row has the value of each candidate, by expression.
        similar: The rows of similar pages, where a candidate should give other values.
        other: The rows of pages of another kind, where it should give none. This only decides between candidates
            that give the same values.
    """

    def rate(candidate: Candidate) -> float:
        values = [row[candidate.expression] for row in similar]
        distinct = {repr(value) for row in (*own, *similar) if is_found(value := row[candidate.expression])}
        return (
            candidate.cost
            + MISS_COST * sum(not is_found(value) for value in values) / max(len(values), 1)
            + CONSTANT_COST * (len(distinct) == 1)
            + EXCERPT_COST * any(_is_excerpt(row, candidate, candidates) for row in similar)
        )

    best = min(candidates, key=rate).expression
    equal = [one for one in candidates if all(row[one.expression] == row[best] for row in (*own, *similar))]
    return min(equal, key=lambda one: rate(one) + OTHER_PAGE_COST * any(is_found(row[one.expression]) for row in other))


def _is_excerpt(row: Mapping[str, Any], candidate: Candidate, candidates: Sequence[Candidate]) -> bool:
    """Return whether a reliable candidate continues the text that another may have cut off."""
    value = row[candidate.expression]
    if not isinstance(value, str) or len(value) < MIN_EXCERPT_CHARS or not _may_be_cut(candidate.expression, value):
        return False
    start = "".join(value.split()).rstrip(".…")
    others = (row[other.expression] for other in candidates if other.cost < FRAGILE_COST)
    texts = ("".join(text.split()).rstrip(".…") for text in others if isinstance(text, str))
    return any(text != start and text.startswith(start) for text in texts)


def _may_be_cut(expression: str, value: str) -> bool:
    """Return whether a value is the first of any paragraphs, or is metadata that ends within a sentence."""
    if read_field("field", expression, in_row=True).selector is None or "::attr(" in expression:
        return _SENTENCE_END.search(value) is None
    return selector_of(expression).removesuffix("::text").split()[-1] == "p"


def list_rows(page: HtmlPage, each: str) -> list[LexborNode]:
    """Return the elements that a row selector matches."""
    selector = read_field("each", each).selector
    rows = [] if selector is None else page.rows(selector, [])
    elements = (row.row if row.node is None else row.tree.copy.originals.get(row.node.root) for row in rows)
    return [element for element in elements if element is not None]


def is_boilerplate(element: LexborNode) -> bool:
    """Return whether an element is in a menu, a sidebar or a similar part of the page."""
    return any(
        _BOILERPLATE.search(f"{node.tag} {node.id} {(node.attributes.get('class') or '').partition(' ')[0]}".lower())
        for node in iter_ancestors(element)
        if node.tag != "body"
    )


def propose_expressions(name: str, sample: Sample, index: int, each: str | None) -> Iterator[tuple[str, float, str]]:
    """Yield expressions that may give a value, each with its cost and an ID of the place that it reads."""
    value = sample.values[index]
    value, suffix = (value[0], " all:") if isinstance(value, list) else (value, "")
    is_json = each is not None and read_field("each", each).gives_json
    rows = [None] if each is None else _extract(sample, "json:", each) if is_json else list_rows(sample.page, each)
    if index >= len(rows) or not isinstance(value, str | int | float):
        return
    row = rows[index]
    if is_json:
        yield from ((f"json:{query}", cost + _rate_name(name, query), query) for query, cost in query_json(row, value))
        return
    if each is None:
        for query, cost in find_queries(sample.page, sample.data, value):
            expression = re.sub(r"\[0\](?!.*\[)", "[]", query) if suffix else query
            yield expression + suffix, cost + _rate_name(name, query), expression
    followers = [] if row is None else list_followers(row, {one.mem_id for one in rows if one is not None})
    for count, part in enumerate([row or sample.page.elements("html")[0], *followers]):
        matches = find_matches(part, value, sample.data.base_url)[:MAX_MATCHES]
        for expression, cost, place in _propose_for_matches(name, value, matches, row, followers[:count]):
            yield expression + suffix, cost, place


def _propose_for_matches(
    name: str, value: Value, matches: Sequence[Match], row: LexborNode | None, followers: Sequence[LexborNode]
) -> Iterator[tuple[str, float, str]]:
    """Yield the expressions for matches in the page, in a row, or in the last of the row's ``followers``."""
    # Outside a row, a bare number is often unrelated, like that of a step or a page.
    has_exact = row is not None and not isinstance(value, str) and any(map(_is_bare_number, matches))
    for match in matches:
        is_embedded = has_exact and not match.attribute and not _is_bare_number(match)
        cost = match.cost + BOILERPLATE_COST * (row is None and is_boilerplate(match.element))
        if row is not None and followers:
            selectors = list_follower_selectors(match, name, row, followers)
        else:
            selectors = list_selectors(match, name, row)
        for selector, selector_cost in selectors:
            has_value = isinstance(value, str) and len(value) > 3 and fold(value) in fold(selector)
            name_cost = _rate_name(name, selector) or EMBEDDED_COST * is_embedded
            total = cost + selector_cost + name_cost + VALUE_COST * has_value
            yield selector + match.filters, total, str(match.element.mem_id)


def _is_bare_number(match: Match) -> bool:
    text = (match.text_node or match.element).text()
    return not match.attribute and match.filters == " number:" and not any(map(str.isalpha, text))


def _rate_name(name: str, expression: str) -> float:
    words = [word.removesuffix("s") for word in re.findall(r"[^\W_]{3,}", name.lower())]
    found = sum(re.search(_SYNONYMS.get(word, word), expression.lower()) is not None for word in words)
    return -NAME_BONUS * found / max(len(words), 1)


def _list_struck(sample: Sample, each: str | None) -> list[list[Any]]:
    """Return the struck-out values of each row, or nothing if a known value is among them."""
    if each is None or not list_struck(sample.page.elements(":root")[0]) or read_field("each", each).gives_json:
        return []
    texts = [[" ".join(one.text().split()) for one in list_struck(row)] for row in list_rows(sample.page, each)]
    struck = [[*row, *map(number_in, row)] for row in texts]
    return [] if _has_struck(sample.values, struck) else struck


def _has_struck(values: Sequence[Any], struck: Sequence[Sequence[Any]]) -> bool:
    return any(is_found(value) and value in row for value, row in zip(values, struck, strict=False))


def _differs_in_case(found: Any, wanted: Any) -> bool:
    if not (isinstance(found, str) and isinstance(wanted, str) and fold(found) == fold(wanted)):
        return False
    return sum(map(str.isupper, found)) != sum(map(str.isupper, wanted))


def _verify(
    expression: str, cost: float, samples: Sequence[Sample], each: str | None
) -> tuple[Candidate, list[list[Any]]] | None:
    """Run an expression, and return it with its values on each page if it gives a known one."""
    hits, rows, empty, is_ambiguous, values = 0, 0, 0, False, []
    surplus = 0
    try:
        field = read_field("field", expression, in_row=each is not None)
        for sample in samples:
            found = _extract(sample, expression, each)
            values.append(found)
            rows, empty = rows + len(found), empty + sum(not is_found(value) for value in found)
            hits += sum(
                is_found(wanted) and is_same(value, wanted, sample.data.base_url)
                for value, wanted in zip(found, sample.values, strict=False)
            )
        if hits and field.selector is not None and not field.is_list:
            selector = selector_of(expression)
            matches = _extract(samples[0], f"{selector} all:", each)
            is_ambiguous = any(len(set(row)) > 1 for row in matches)
            surplus = _count_surplus(samples[0], selector, each, matches)
    except MalformedInput:  # a name in the page is not valid in a selector, or the matches exceed a limit
        return None
    if not hits:
        return None
    cost += AMBIGUITY_COST * is_ambiguous + EMPTY_ROWS_COST * empty / rows
    return Candidate(expression, cost, hits, surplus), values


def _count_surplus(sample: Sample, selector: str, each: str | None, matches: Sequence[Sequence[str]]) -> int:
    """Count the matches that the fullest row has beyond the usual number, which suggests that it holds several items.

    For example, if most rows have one ``.price`` and one row has five, the surplus is 4. Positions are ignored, so
    ``li:nth-of-type(2)`` counts every ``li``.
    """
    if _POSITION.search(selector):
        selector = _POSITION.sub("", selector)
        matches = _extract(sample, f"{selector} all:", each)
    counts = [len(row) for row in matches]
    usual = statistics.median_low(counts) if each else 1
    if selector.split()[-1] == "p":
        usual = min(usual, MAX_USUAL_PARAGRAPHS)
    return max(counts) - usual


def _extract(sample: Sample, expression: str, each: str | None) -> list[Any]:
    return [row["field"] for row in records_of(sample.page, sample.data, {"field": expression}, each=each)]
