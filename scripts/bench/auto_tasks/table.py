"""Exact table rows on WikiTableQuestions, beside pandas.

Data: ``wtq/csv`` and ``wtq/page`` from ppasupat/WikiTableQuestions (CC BY-SA 4.0). All pages are from one site, so
they are split by article. The labels omit every column that has no text below its header, although the page shows it.
The first score therefore ignores such columns in both outputs, and the second compares rows as they are.
"""

from __future__ import annotations

import csv
import json
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby, zip_longest

from auto_tasks.harness import Benchmark, Page, Score, run_extractor
from swarm.apps.crawler.extract.auto.page_types import AutoRow
from swarm.apps.crawler.extract.auto.table import find_table_rows

Table = list[tuple[str, ...]]

_PANDAS = """
import io, pandas

def extract(html):
    options = {"keep_default_na": False, "thousands": None}
    width = pandas.read_html(io.StringIO(html), **options)[0].shape[1]
    table = pandas.read_html(io.StringIO(html), converters=dict.fromkeys(range(width), str), **options)[0]
    return table.fillna("").astype(str).values.tolist()
"""


def run(benchmark: Benchmark) -> None:
    pages = list(_read_pages(benchmark))
    labels = [page.labels["rows"] for page in pages]
    results, cpu_ms = run_extractor(find_table_rows, pages)
    print(f"  {len(pages)} pages, {cpu_ms:.1f} ms per page for all of its tables")
    # A page has several tables, and one of them is labelled.
    tables = [_choose_table(rows, expected) for rows, expected in zip(results, labels, strict=True)]
    _report("swarm, given the page", tables, labels)
    if benchmark.shows_errors:
        for page, table, expected in zip(pages, tables, labels, strict=True):
            if missed := Counter(expected) - Counter(_drop_empty_columns(table)):
                print(f"    {page.id}: {missed.total()} rows, such as {next(iter(missed))}")
    if peer := benchmark.run_peer(_PANDAS, [page.labels["table"] for page in pages]):
        _report("pandas, given the table", [[_normalise(row) for row in rows or ()] for rows in peer[0]], labels)


def _read_pages(benchmark: Benchmark) -> Iterator[Page]:
    tables = benchmark.require("wtq/csv", "csv/ of ppasupat/WikiTableQuestions")
    pages = benchmark.require("wtq/page", "page/ of ppasupat/WikiTableQuestions")
    for path in sorted(tables.glob("*/*.csv")):
        page = pages / path.parent.name.replace("csv", "page") / f"{path.stem}.html"
        metadata = json.loads(page.with_suffix(".json").read_bytes())
        if benchmark.includes(str(metadata["id"])):
            with path.open(newline="", encoding="utf-8") as file:
                _, *rows = csv.reader(file, escapechar="\\", doublequote=False)
            labels = {"rows": list(map(_normalise, rows)), "table": path.with_suffix(".html").read_text("utf-8")}
            yield Page(f"{path.parent.name}/{path.stem}", metadata["url"], page.read_text("utf-8"), labels)


def _normalise(cells: Iterable[str | None]) -> tuple[str, ...]:
    return tuple(" ".join((cell or "").replace("\\n", " ").split()) for cell in cells)


def _choose_table(rows: list[AutoRow], expected: Table) -> Table:
    tables = [
        [_normalise(value for name, value in row.values.items() if not name.startswith("_")) for row in group]
        for _, group in groupby(rows, lambda row: row.values["_table"])
    ]
    cells = {cell for row in expected for cell in row}

    def rank(table: Table) -> tuple[int, int, int]:
        shared = cells.intersection(cell for row in table for cell in row)
        return _count_matches(_drop_empty_columns(table), _drop_empty_columns(expected)), len(shared), -len(table)

    return max(tables, key=rank, default=[])


def _drop_empty_columns(table: Table) -> Table:
    return list(zip(*(column for column in zip_longest(*table, fillvalue="") if any(column)), strict=True))


def _count_matches(table: Table, expected: Table) -> int:
    return (Counter(table) & Counter(expected)).total()


def _report(name: str, tables: Sequence[Table], labels: Sequence[Table]) -> None:
    for variant, prepare in (("without empty columns", _drop_empty_columns), ("with empty columns", list)):
        right = sum(map(_count_matches, map(prepare, tables), map(prepare, labels)))
        print(f"  {name}, {variant}: {Score(right, sum(map(len, tables)), sum(map(len, labels)))}")
