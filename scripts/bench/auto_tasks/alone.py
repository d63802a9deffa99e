"""A field that is the only example: whether ``--example`` rightly takes its page for one row or for a list.

Detail pages are the text fields of the ``learn`` task. A field is right if the other page gives one row, with its
label. List pages are those of the ``records`` task, with a key text of the middle record as the example. One is right
if rows are detected, and their number is within a fifth of the number of labels.
"""

from __future__ import annotations

from typing import Any, Final

from auto_tasks.harness import Benchmark, Page, Score
from auto_tasks.learn import TEXT_FIELDS, normalize, parse_page, read_cases
from auto_tasks.records import fold, read_lists
from swarm.apps.crawler.extract.errors import ExtractionError
from swarm.apps.crawler.extract.learning.examples import propose_selectors
from swarm.apps.crawler.extract.parse import records_of

MAX_COUNT_ERROR: Final = 0.2
MIN_RECORDS: Final = 3


def run(benchmark: Benchmark) -> None:
    score, lists = Score(), 0
    for case in list(read_cases(benchmark))[::2]:
        source, target = (parse_page(page) for page in case[:2])
        for name in filter(TEXT_FIELDS.__contains__, case.fields):
            found = _propose(source, name, case.source.labels[name])
            fields = {name: found["candidates"][name][0].expression} if found else {}
            values = [row[name] for row in records_of(*target, fields, each=found["each"])] if found else []
            value = values[0] if len(values) == 1 else values or None
            lists += bool(found and found["each"])
            if not score.add(normalize(value), [normalize(case.target.labels[name])]) and benchmark.shows_errors:
                print(f"    {case.source.id} {found and found['each']} {fields}: {value!r:.50}")
    print(f"  detail pages: {score}; {lists} taken for lists")
    results = []
    for page in read_lists(benchmark):
        count = len(page.labels["records"])
        if count >= MIN_RECORDS and (example := _find_example(page)):
            found = _propose(parse_page(page), "name", example)
            results.append(bool(found) and abs(found["row_count"] - count) <= MAX_COUNT_ERROR * count)
            if benchmark.shows_errors and not results[-1]:
                print(f"    {page.id} {example!r:.40}: {found and (found['each'], found['row_count'])} for {count}")
    print(f"  list pages: rows are right on {sum(results)} of {len(results)}")


def _propose(parsed: Any, name: str, example: str) -> dict[str, Any]:
    try:
        return propose_selectors([parsed], examples={name: example}, each=None)
    except ExtractionError:
        return {}


def _find_example(page: Page) -> str | None:
    """Return the text node that has the last key of the middle record."""
    records = page.labels["records"]
    nodes = parse_page(page)[0].elements("body")[0].traverse(include_text=True)
    texts = (node.text_content or "" for node in nodes if node.is_text_node)
    return next((" ".join(text.split()) for text in texts if fold(text) == records[len(records) // 2][-1]), None)
