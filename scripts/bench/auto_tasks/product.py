"""Products: F1 per column, and rows from pages of other types.

products/   a checkout of scrapinghub/product-extraction-benchmark (140 pages labelled by Zyte), scored by its rules
wcxb/dev    its product pages should give a row, and the others none

A shop's national domains count as one site. The peer is the data set's own baseline, extruct with price-parser.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Sequence
from typing import Any, Final

from auto_tasks.harness import Benchmark, Page, Score, read_gzip, run_extractor, site_key
from swarm.apps.crawler.extract.auto.products.find import find_products

COLUMNS: Final = ("price", "sku", "availability", "currency", "brand")
#: Breaks the names by which JSON-LD, microdata and meta tags are found.
MARKUP: Final = re.compile(r"""ld\+json|\bitem(?:prop|type|scope)\b|(?<=["'=])(?:og|product):""", re.IGNORECASE)


def read_products(benchmark: Benchmark) -> list[Page]:
    folder = benchmark.require("products", "a checkout of scrapinghub/product-extraction-benchmark")
    return [
        Page(key, labels["url"], read_gzip(folder / f"dataset/html/{key}.html.gz"), labels)
        for key, labels in json.loads((folder / "dataset/ground-truth.json").read_bytes()).items()
        if benchmark.includes(shop_key(labels["url"]))
    ]


def run(benchmark: Benchmark) -> None:
    pages, folder = read_products(benchmark), benchmark.data_dir / "products"
    values, cpu_ms = extract_all(pages)
    print(f"  swarm: {len(pages)} pages, {sum(map(bool, values))} rows, {cpu_ms:.1f} ms per page")
    print_scores(pages, values, COLUMNS, shows_errors=benchmark.shows_errors)
    print("  swarm, with JSON-LD, microdata and OpenGraph hidden")
    values, _ = extract_all([page._replace(html=MARKUP.sub("x-", page.html)) for page in pages])
    print_scores(pages, values, COLUMNS[:1], shows_errors=benchmark.shows_errors)
    baseline = (folder / "extractors/run_extruct.py").read_text()
    if peer := benchmark.run_peer(f"__name__ = 'peer'\n{baseline}", [page.html for page in pages]):
        print(f"  extruct: {peer[1]:.1f} ms per page, with parsing")
        print_scores(pages, [row or {} for row in peer[0]], COLUMNS[:3])
    for service in ("Zyte", "Diffbot"):
        output = json.loads((folder / f"dataset/output/{service}.json").read_bytes())
        print(f"  {service}: published output")
        print_scores(pages, [output[page.id] for page in pages], COLUMNS[:3])
    score_page_types(benchmark)


def shop_key(url: str) -> str:
    """Return ``shop`` for both ``www.shop.co.uk`` and ``berlin.shop.de``."""
    return re.sub(r"(?:\.com?)?\.\w+$", "", site_key(url)).rpartition(".")[2]


def extract_all(pages: Sequence[Page]) -> tuple[list[dict[str, Any]], float]:
    results, cpu_ms = run_extractor(find_products, pages)
    return [rows[0].values if rows else {} for rows in results], cpu_ms


def print_scores(
    pages: Sequence[Page], rows: Sequence[dict[str, Any]], columns: Sequence[str], *, shows_errors: bool = False
) -> None:
    for column in columns:
        score = Score()
        for page, row in zip(pages, rows, strict=True):
            accepted = [normalize(column, label) for label in page.labels.get(column, ())]
            if column == "currency" and not any(re.fullmatch("[A-Z]{3}", label) for label in accepted):
                continue  # the label is missing or an ambiguous sign
            if not score.add(normalize(column, row.get(column)), accepted) and shows_errors:
                print(f"      {page.id[:6]} {page.url[:60]}: {row.get(column)!r}, expected {accepted}")
        print(f"    {column:13} {score}")


def normalize(column: str, value: Any) -> Any:
    if column == "availability":  # the data set has two values, and assumes that a product is in stock
        return "OutOfStock" if value in ("OutOfStock", "out_of_stock", "discontinued") else "InStock"
    if value is None:
        return None
    if column == "currency":
        return {"€": "EUR", "£": "GBP", "₹": "INR", "₽": "RUB"}.get(value, value)
    return float(value) if column == "price" else value.casefold() if column == "brand" else value


def score_page_types(benchmark: Benchmark) -> None:
    totals: Counter[str] = Counter()
    with_rows: Counter[str] = Counter()
    cpu_ms = 0.0
    for page in benchmark.read_wcxb():
        (row,), page_ms = extract_all([page])
        page_type, cpu_ms = page.labels["page_type"], cpu_ms + page_ms
        totals[page_type] += 1
        with_rows[page_type] += bool(row)
        if benchmark.shows_errors and bool(row) != (page_type == "product"):
            print(f"      {page.id} {page_type} {page.url[:70]}: {row.get('name')!r}, {row.get('price')}")
    counts = ", ".join(f"{name} {with_rows[name]} of {total}" for name, total in sorted(totals.items()))
    print(f"  WCXB pages with a row: {counts}; {cpu_ms / totals.total():.1f} ms per page")
