"""The first type that `swarm try` suggests, against WCXB's page types. No other library does this."""

from __future__ import annotations

from collections import Counter
from typing import Final

from swarm.apps.crawler.extract.auto.suggest import suggest_types

from .harness import Benchmark, run_extractor

#: No type is expected for forums, documentation and services, although their lists and tables may be useful.
EXPECTED: Final = {"article": "article", "product": "product", "collection": "list", "listing": "list"}


def run(benchmark: Benchmark) -> None:
    pages = list(benchmark.read_wcxb())
    results, cpu_ms = run_extractor(lambda page, data: suggest_types([(page, data)]), pages)
    first: dict[str, Counter[str]] = {}
    for page, types in zip(pages, results, strict=True):
        first.setdefault(page.labels["page_type"], Counter())[types[0][0] if types else "none"] += 1
    right = sum(first[label][name] for label, name in EXPECTED.items())
    total = sum(first[label].total() for label in EXPECTED)
    print(f"  first suggestion right for {right / total:.1%} of {total} pages, {cpu_ms:.1f} ms per page")
    for label, counts in sorted(first.items()):
        print(f"    {label:<14}", ", ".join(f"{name} {count}" for name, count in counts.most_common()))
