"""Replacement of broken selectors by ones that give an earlier run's values on the same pages.

Some element always resembles an old value, and a wrong value is worse than none. A selector is therefore accepted only
if all of the following hold:

- It gives the earlier value on most pages, and a similar value on the others, where that may have changed.
- It agrees with the old selector where that still works, and gives nothing on pages that had no rows.
- The values vary. Any static text can match a constant, so that needs further evidence (see ``surroundings``).
- No equally plausible selector gives other values, as an old and a new price do.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain, islice, repeat
from typing import Any, Final

import attrs
from selectolax.lexbor import LexborNode

from swarm.apps.crawler.extract.fields import AUTO, selector_of, source_of
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.learning.findings import MAX_ROWS, Finding
from swarm.apps.crawler.extract.learning.learn import Sample, list_rows, propose_expressions
from swarm.apps.crawler.extract.learning.locate import find_matches, fold
from swarm.apps.crawler.extract.learning.paths import iter_ancestors, list_css
from swarm.apps.crawler.extract.learning.surroundings import find_successors, read_surroundings
from swarm.apps.crawler.extract.page_data import PageData
from swarm.apps.crawler.extract.parse import is_found, records_of
from swarm.apps.crawler.extract.xml_tree import XmlPage
from swarm.errors import MalformedInput
from swarm.wire import ROW_SELECTOR

#: A selector must give at least this many earlier values, and this share of them.
MIN_MATCHES: Final = 3
MIN_MATCHED_SHARE: Final = 0.6
#: The share of the earlier values for which it must give an equal or a similar value.
MIN_FOUND_SHARE: Final = 0.85
#: The share of the rows without a value that may have gained one.
MAX_GAINED_SHARE: Final = 0.1
#: A page may have this many times its earlier number of rows. More suggests that other elements match too.
MAX_ROW_GROWTH: Final = 1.5
#: Limits on the values that selectors are proposed from, and on the proposals that are run.
MAX_SEEDS: Final = 3
MAX_PROPOSALS: Final = 600
MAX_ROW_SELECTORS: Final = 3
#: A selector that keeps the old one's filters is more likely to keep its meaning.
SAME_FILTERS_BONUS: Final = 1.0
#: Selectors whose costs differ by less than this are equally plausible.
COST_MARGIN: Final = 2.0
#: Up to this much costlier, a selector still counts if it gives more of the earlier values.
WIDE_COST_MARGIN: Final = 5.0

_PSEUDO_ELEMENT: Final = re.compile(r"\s*::(?:text|attr\([^)]*\))$")
_VALUE_STEP: Final = re.compile(rf"{_PSEUDO_ELEMENT.pattern}|/(?:@[\w-]+|text\(\)(?:\[\d+\])?)$")

Row = Mapping[str, Any]


@attrs.frozen
class _Page:
    tree: HtmlPage
    data: PageData
    earlier: Sequence[Row]
    #: The page as it was in the earlier run.
    original: HtmlPage | XmlPage | None

    def extract(self, name: str, expression: str, each: str | None) -> list[Any]:
        """Return a field's value in each row, with None for an empty one."""
        rows = records_of(self.tree, self.data, {name: expression}, each=each)[:MAX_ROWS]
        return [row[name] if is_found(row[name]) else None for row in rows]


@attrs.frozen
class _Trial:
    """A selector that passed the checks, and its values in the rows that had one."""

    expression: str
    cost: float
    values: Sequence[Any]
    matches: int
    #: The indexes of the values for which it covers more text than usual.
    crowded: set[int]

    def list_differences(self, other: _Trial) -> set[int]:
        """Return the indexes at which both selectors give a value, but not the same one."""
        pairs = enumerate(zip(self.values, other.values, strict=True))
        return {index for index, pair in pairs if None not in pair and pair[0] != pair[1]}

    def is_explained_by(self, other: _Trial) -> bool:
        """Return whether this selector differs from another only where it picks up more, such as a former price."""
        differences = self.list_differences(other)
        return differences <= self.crowded and not differences <= other.crowded


def find_repairs(
    pages: Sequence[tuple[HtmlPage | XmlPage, PageData]],
    *,
    earlier: Sequence[Sequence[Row]],
    selectors: Mapping[str, str],
    each: str | None,
    fields: Sequence[str],
) -> dict[str, Finding]:
    """Search for selectors that replace broken ones.

    Args:
        pages: This run's pages, followed by the earlier run's versions of the first few.
        earlier: The first rows of each of this run's pages in the earlier run.
        selectors: All field expressions of the job.
        each: Its row selector.
        fields: The broken fields.

    Returns:
        A finding for each broken field. If the row selector broke, one for ``ROW_SELECTOR`` instead, and one for each
        field whose selector does not work in the new rows.
    """
    originals = chain((tree for tree, _ in pages[len(earlier) :]), repeat(None))
    html = [
        _Page(tree, data, rows, original)
        for (tree, data), rows, original in zip(pages, earlier, originals, strict=False)
        if isinstance(tree, HtmlPage)
    ]
    if each is not None and source_of(each):
        return dict.fromkeys(fields, Finding(None, f"rows from {source_of(each)}: have no selector to repair"))
    if each is not None and sum(bool(page.earlier) and not list_rows(page.tree, each) for page in html) * 3 >= max(
        1, sum(bool(page.earlier) for page in html)
    ):
        return _repair_rows(html, selectors, each)
    return _repair_fields(html, selectors, each, fields)


def _repair_fields(
    pages: Sequence[_Page],
    selectors: Mapping[str, str],
    each: str | None,
    fields: Sequence[str],
    *,
    may_work: bool = False,
) -> dict[str, Finding]:
    """Repair fields one by one. Those with distinct texts go first, because they identify the rows for the others.

    With ``may_work``, a field whose selector passes the checks is kept and has no finding.
    """
    intact = {name: expression for name, expression in selectors.items() if name not in fields}
    findings = {}
    for name in sorted(fields, key=lambda name: -_count_texts(pages, name)):
        search = _FieldSearch(name, selectors[name], each, pages, intact)
        if may_work and search.verify(selectors[name]):
            intact[name] = selectors[name]
            continue
        findings[name] = search.run()
        if (selector := findings[name].selector) is not None:
            intact[name] = selector
    return findings


def _count_texts(pages: Sequence[_Page], name: str) -> float:
    """Count a field's distinct strings. A URL counts half, because the page may have it in a relative form."""
    texts = {row[name] for page in pages for row in page.earlier if isinstance(row.get(name), str)}
    return sum(0.5 if _classify(text) == "URL" else 1 for text in texts)


def _match_rows(page: _Page, name: str, each: str | None, intact: Mapping[str, str]) -> Sequence[Row | None]:
    """Return the earlier version of each of a page's rows, or None for a new row. Lists change their order."""
    if each is None:
        return page.earlier[:1] or [{}]
    elements = list_rows(page.tree, each)[:MAX_ROWS]
    if not page.earlier:
        return [{}] * len(elements)
    matchings = []
    for key, expression in intact.items():
        counts = Counter(repr(row.get(key)) for row in page.earlier)
        by_value = {repr(row[key]): row for row in page.earlier if row.get(key) and counts[repr(row[key])] == 1}
        matchings.append([by_value.get(repr(value)) for value in page.extract(key, expression, each)])
    best = max(matchings, key=lambda rows: sum(row is not None for row in rows), default=[])
    return best if any(best) else [_find_by_text(_fold_markup(element), page.earlier, name) for element in elements]


def _fold_markup(element: LexborNode) -> str:
    return fold(
        " ".join([element.text(), *(str(value) for one in element.traverse() for value in one.attributes.values())])
    )


def _find_by_text(text: str, rows: Sequence[Row], name: str) -> Row | None:
    """Return the row with the longest value that a text contains. For a URL, which may be relative, its end counts."""
    keys = [(re.split("[/#]", fold(str(row.get(name) or "")).rstrip("/"))[-1], row) for row in rows]
    return max(
        (pair for pair in keys if pair[0] and pair[0] in text), key=lambda pair: len(pair[0]), default=("", None)
    )[1]


class _FieldSearch:
    """The search for one field's selector."""

    def __init__(
        self, name: str, old: str, each: str | None, pages: Sequence[_Page], intact: Mapping[str, str]
    ) -> None:
        self._name, self._old, self._each = name, old, each
        self._pages = [(page, _match_rows(page, name, each, intact)) for page in pages]
        self._pages.sort(key=lambda pair: not any(row and is_found(row.get(name)) for row in pair[1]))
        self._known = [row[name] for _, rows in self._pages for row in rows if row and is_found(row.get(name))]
        self._empty = sum(bool(row) and not is_found(row.get(name)) for _, rows in self._pages for row in rows if row)
        self._old_values = [page.extract(name, old, each) for page, _ in self._pages]
        self._unit = "pages" if each is None else "rows"

    def run(self) -> Finding:
        """Return the best selector that passes all checks, or the reason that none does."""
        if source_of(self._old) == AUTO:
            return Finding(None, "an automatic column has no selector to repair")
        if len(self._known) < MIN_MATCHES:
            return Finding(None, f"fewer than {MIN_MATCHES} stored {self._unit} have an earlier value to compare with")
        is_constant = len(set(map(repr, self._known))) == 1
        trials = self._run_trials(self._build_constant_check() if is_constant else lambda _: True)
        if not trials and is_constant:
            return Finding(None, f"all {self._unit} had the same value, which any static text could match")
        if not trials:
            return Finding(None, f"none gives the earlier values on most of {len(self._known)} stored {self._unit}")
        trials = [trial for trial in trials if not any(map(trial.is_explained_by, trials))] or trials
        best = trials[0]
        for rival in trials:
            if best.list_differences(rival) and (rival.cost < best.cost + COST_MARGIN or rival.matches > best.matches):
                return Finding(
                    None, f"'{best.expression}' and '{rival.expression}' both fit, but give different values"
                )
        best = max(trials, key=lambda trial: trial.matches)
        where = "on" if self._each is None else "in"
        evidence = f"gives the earlier value {where} {best.matches} of {len(self._known)} stored {self._unit}"
        return Finding(best.expression, evidence)

    def _run_trials(self, is_supported: Callable[[str], bool]) -> list[_Trial]:
        """Return the cheapest selectors that pass the checks. Search further if the first leaves room for doubt."""
        trials: list[_Trial] = []
        for expression, cost in self._propose():
            if trials:
                is_certain = trials[0].matches == len(self._known) and not trials[0].crowded
                if cost > trials[0].cost + (COST_MARGIN if is_certain else WIDE_COST_MARGIN):
                    break
            if is_supported(expression) and (trial := self.verify(expression, cost)):
                trials.append(trial)
        return trials

    def verify(self, expression: str, cost: float = 0.0) -> _Trial | None:
        """Run a selector on the pages, and return None as soon as it fails a check."""
        values: list[Any] = []
        changed = lost = gained = 0
        for (page, rows), old_values in zip(self._pages, self._old_values, strict=True):
            try:
                new_values = page.extract(self._name, expression, self._each)
            except MalformedInput:  # a name in the page is not valid in a selector
                return None
            for row, old, new in zip(rows, old_values, new_values, strict=False):
                if row is None:
                    continue
                if not is_found(before := row.get(self._name)):
                    if new not in (None, old) and not row:  # the page would become a row
                        return None
                    gained += new not in (None, old)
                    continue
                if _is_similar(old, before) and new != old:
                    return None
                values.append(new)
                changed += new != before
                lost += not _is_similar(new, before)
            if (
                changed > min((1 - MIN_MATCHED_SHARE) * len(self._known), len(self._known) - MIN_MATCHES)
                or lost > (1 - MIN_FOUND_SHARE) * len(self._known)
                or gained > MAX_GAINED_SHARE * self._empty
            ):
                return None
        crowded = self._find_crowded(expression)
        different = {index for index, pair in enumerate(zip(values, self._known, strict=False)) if pair[0] != pair[1]}
        if not values or (crowded and crowded == different):  # the changes are only text that it picks up as well
            return None
        return _Trial(expression, cost, values, len(values) - changed, crowded)

    def _propose(self) -> list[tuple[str, float]]:
        """Return selectors for the places that hold an earlier value, cheapest first."""
        seeds = (
            list(propose_expressions(self._name, Sample(page.tree, page.data, earlier), index, self._each))
            for (page, rows), old_values in zip(self._pages, self._old_values, strict=True)
            for earlier in [[row and row.get(self._name) for row in rows]]
            for index, (before, old) in islice(enumerate(zip(earlier, old_values, strict=False)), MAX_SEEDS)
            if is_found(before) and not _is_similar(old, before)
        )
        costs: dict[str, float] = {}
        for proposals in islice(filter(None, seeds), MAX_SEEDS):
            for expression, cost, _ in proposals:
                for variant, extra in self._list_variants(expression):
                    costs[variant] = min(cost + extra, costs.get(variant, cost + extra))
        ranked = sorted(filter(str.isprintable, costs), key=lambda one: (costs[one], len(one), one))
        return [(expression, costs[expression]) for expression in ranked[:MAX_PROPOSALS]]

    def _list_variants(self, expression: str) -> Iterator[tuple[str, float]]:
        """Yield a proposal, the same with the old filters, and that together with the old selector."""
        yield expression, 0.0
        if _is_css(expression) and _is_css(self._old):
            old_selector = selector_of(self._old)
            ending = self._old.strip()[len(_PSEUDO_ELEMENT.sub("", old_selector)) :]
            restyled = _PSEUDO_ELEMENT.sub("", selector_of(expression)) + ending
            yield restyled, -SAME_FILTERS_BONUS
            if any(value is not None for values in self._old_values for value in values):  # both layouts are in use
                yield f"{old_selector}, {restyled}", -SAME_FILTERS_BONUS

    def _build_constant_check(self) -> Callable[[str], bool]:
        """Return a test of whether a selector reads the field, and not other text with the same value."""
        value, checks = self._known[0], []
        for page, rows in self._pages if self._each is None and not isinstance(value, list | dict) else ():
            original = page.original if rows[0] and rows[0].get(self._name) == value else None
            if isinstance(original, HtmlPage) and (element := _find_element(original, self._old)) is not None:
                successors = find_successors(original, element, page.tree, value)
                checks.append((page, successors, read_surroundings(element) in successors))
        if not checks:
            return self._names_field
        reads_attribute = "::attr(" in self._old or "/@" in self._old
        stays_in_place = any(is_in_place for _, _, is_in_place in checks)

        def is_successor(expression: str) -> bool:
            if ("::attr(" in expression) != reads_attribute:
                return False
            verdicts = [
                (found := _find_element(page.tree, expression)) is not None
                and read_surroundings(found) in successors
                # New text beside it on only some pages may be the field's new value.
                and is_in_place == stays_in_place
                and (len(successors) == 1 or self._names_field(expression))
                for page, successors, is_in_place in checks
                if not source_of(expression) and _try_extract(page, expression) == [value]
            ]
            return bool(verdicts) and all(verdicts) and not self._find_crowded(expression)

        return is_successor

    def _names_field(self, expression: str) -> bool:
        words = re.findall(r"[a-z]{4,}", self._name.lower())
        return any(word.removesuffix("s") in selector_of(expression).lower() for word in words)

    def _find_crowded(self, expression: str) -> set[int]:
        """Return the indexes of the known values for which a selector covers more pieces of text than usual."""
        if source_of(expression) or isinstance(self._known[0], list):
            return set()
        pieces = selector_of(expression)
        if not _VALUE_STEP.search(pieces):
            pieces += " ::text" if _is_css(pieces) else "//text()"
        counts = [
            len(set(found or ()))
            for page, rows in self._pages
            for row, found in zip(rows, page.extract(self._name, f"{pieces} all:", self._each), strict=False)
            if row and is_found(row.get(self._name))
        ]
        usual = min(filter(None, counts), default=0)
        return {index for index, count in enumerate(counts) if count > usual}


def _try_extract(page: _Page, expression: str) -> list[Any]:
    try:
        return page.extract("field", expression, None)
    except MalformedInput:  # a name in the page is not valid in a selector
        return []


def _find_element(page: HtmlPage, expression: str) -> LexborNode | None:
    """Return the first element that a field expression reads."""
    if source_of(expression):
        return None
    try:
        return next(iter(list_rows(page, _VALUE_STEP.sub("", selector_of(expression)))), None)
    except MalformedInput:  # the selector does not return elements
        return None


def _is_css(expression: str) -> bool:
    return not source_of(expression) and not re.match(r"\s*(?:[/(@]|\.\.?(?:/|$|\s)|[a-z-]+\()", expression)


def _is_similar(value: Any, earlier: Any) -> bool:
    """Return whether a value could be a later version of another: both are numbers, URLs, text or lists."""
    return value is not None and _classify(value) == _classify(earlier)


def _classify(value: Any) -> str:
    if not isinstance(value, str):
        return "number" if isinstance(value, int | float) else type(value).__name__
    if value.startswith(("http://", "https://")):
        return "URL"
    return "digits" if 2 * sum(map(str.isdigit, value)) > sum(map(str.isalpha, value)) else "text"


def _repair_rows(pages: Sequence[_Page], selectors: Mapping[str, str], old: str) -> dict[str, Finding]:
    """Find a new row selector, preferring one with which the fields need few repairs."""
    key = max(selectors, key=lambda name: _count_texts(pages, name))
    used = [name for name in selectors if any(is_found(row.get(name)) for page in pages for row in page.earlier)]
    solutions, may_misread = [], False
    verified = (
        (each, finding) for each in _propose_rows(pages, key, old) if (finding := _verify_rows(pages, key, each))
    )
    for each, finding in islice(verified, MAX_ROW_SELECTORS):
        findings = _repair_fields(pages, {name: selectors[name] for name in used}, each, used, may_work=True)
        failed = [name for name, one in findings.items() if one.selector is None]
        values = (value for name in failed for page in pages for value in page.extract(name, selectors[name], each))
        may_misread = may_misread or len(failed) == len(used) or any(value is not None for value in values)
        solutions.append((len(failed), len(findings), {ROW_SELECTOR: finding, **findings}))
    # A field may stay empty in the new rows, but its unverified selector must not give values there.
    solutions = [solution for solution in solutions if not (may_misread and solution[0])]
    if not solutions:
        return {ROW_SELECTOR: Finding(None, "no selector for --each gives the earlier rows on the stored pages")}
    return min(solutions, key=lambda solution: solution[:2])[2]


def _propose_rows(pages: Sequence[_Page], key: str, old: str) -> list[str]:
    """Return selectors for the elements around an earlier row's values, cheapest first."""
    costs: dict[str, float] = {}
    seeds = (
        (page, row)
        for page in pages
        if not list_rows(page.tree, old)
        for row in page.earlier[:MAX_SEEDS]
        if row.get(key)
    )
    for page, row in islice(seeds, 2 * MAX_SEEDS):
        root, base_url = page.tree.elements("html")[0], page.data.base_url
        values = [value for name, value in row.items() if name[:1] != "_" and isinstance(value, str | int | float)]
        values = [value for value in values if is_found(value) and find_matches(root, value, base_url)]
        for match in find_matches(root, row[key], base_url)[:MAX_SEEDS] if row[key] in values else ():
            elements = (match.element, *iter_ancestors(match.element))
            holders = (one for one in elements if all(find_matches(one, value, base_url) for value in values))
            for level, element in enumerate(islice(holders, 3)):
                for css, cost in list_css(element, None):
                    costs[css] = min(cost + level / 2, costs.get(css, cost + level / 2))
    ranked = sorted(filter(str.isprintable, costs), key=lambda css: (costs[css], len(css), css))[:MAX_PROPOSALS]
    is_in_use = _is_css(old) and any(list_rows(page.tree, old) for page in pages)
    return [f"{old}, {css}" for css in ranked] if is_in_use else ranked


def _verify_rows(pages: Sequence[_Page], key: str, each: str) -> Finding | None:
    """Check that a selector matches the earlier rows one by one, and little else."""
    matches = total = 0
    for page in pages:
        try:
            elements = list_rows(page.tree, each)[:MAX_ROWS]
        except MalformedInput:
            return None
        if len(elements) > MAX_ROW_GROWTH * len(page.earlier) + bool(page.earlier):
            return None
        found = [_find_by_text(_fold_markup(element), page.earlier, key) for element in elements]
        matches, total = matches + len({id(row) for row in found if row is not None}), total + len(page.earlier)
    if matches < max(MIN_MATCHES, MIN_MATCHED_SHARE * total):
        return None
    return Finding(each, f"finds {matches} of {total} earlier rows on the stored pages")
