"""List rows on shop pages and plain lists, and how often articles and product pages give rows.

WCXB's collection pages (shops) and listing pages are model-labelled, in ``list_labels.toml``. juriscraper/ is
tests/examples of freelawproject/juriscraper: lists of court decisions, labelled by that project's scrapers. One page
of each court's site is used.

A row is right if its text has the key texts of a record that no earlier row has matched. For WCXB, these are the
record's longest text and its longest heading or link. For courts, they are the docket number and the name of the case.
No peer finds lists without an example.
"""

from __future__ import annotations

import json
import re
import statistics
import tomllib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from auto_tasks.harness import Benchmark, Page, Score, run_extractor, site_key
from swarm.apps.crawler.extract.auto.lists.find import find_records
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.visible_text import is_hidden

if TYPE_CHECKING:
    from selectolax.lexbor import LexborNode

#: A court's page is used if it shows this share of its labels verbatim, and this share of its cases is labelled.
MIN_SHARE: Final = 0.8
MIN_COURT_ROWS: Final = 3
_NOT_TEXT: Final = frozenset({"svg", "select", "textarea", "button"})


def run(benchmark: Benchmark) -> None:
    pages = list(read_lists(benchmark))
    results, cpu_ms = run_extractor(find_records, pages)
    scores: dict[str, list[Score]] = {}
    for page, rows in zip(pages, results, strict=True):
        score = score_rows([row.values["text"] or "" for row in rows], page.labels["records"])
        for group in (page.labels["page_type"], *["listing and court"] * (page.labels["page_type"] != "collection")):
            scores.setdefault(group, []).append(score)
        if benchmark.shows_errors and rate_page(score) < 0.95:
            first = rows[0].values["text"] if rows else None
            print(f"    {page.id}: {score.right} right of {score.found} found, {score.expected} labels; {first!r:.70}")
    print(f"  {len(pages)} pages, {cpu_ms:.1f} ms per page")
    for group, found in sorted(scores.items()):
        total = Score(*(sum(getattr(score, name) for score in found) for name in ("right", "found", "expected")))
        rates = list(map(rate_page, found))
        mean, error = statistics.fmean(rates), statistics.stdev(rates) / len(rates) ** 0.5
        print(f"  {group}, {len(found)} pages: row {total}; mean F1 per page {mean:.3f} ± {error:.3f}")
    for page_type in ("article", "product"):
        results, _ = run_extractor(find_records, benchmark.read_wcxb(page_type))
        print(f"  {page_type} pages that wrongly give rows: {sum(map(bool, results))} of {len(results)}")


def read_lists(benchmark: Benchmark) -> Iterator[Page]:
    """Yield the labelled pages. The label ``records`` has the key texts of each record."""
    selectors = tomllib.loads(Path(__file__).with_name("list_labels.toml").read_text())
    for page in benchmark.read_wcxb("collection", "listing"):
        if page.id in selectors:
            elements = HtmlPage(page.html).elements(selectors[page.id]) if selectors[page.id] else []
            yield page._replace(labels={**page.labels, "records": list(filter(None, map(_read_keys, elements)))})
    yield from _read_courts(benchmark)


def score_rows(texts: Sequence[str], records: Sequence[Sequence[str]]) -> Score:
    unmatched = list(records)
    for text in map(fold, texts):
        if match := next((keys for keys in unmatched if all(key in text for key in keys)), None):
            unmatched.remove(match)
    return Score(len(records) - len(unmatched), len(texts), len(records))


def rate_page(score: Score) -> float:
    return score.f1 if score.found or score.expected else 1


def _read_keys(record: LexborNode) -> list[str]:
    titles = record.css("h1, h2, h3, h4, h5, h6") or record.css("a")
    groups = (_list_texts(record), [text for title in titles for text in _list_texts(title)])
    return [max(texts, key=len) for texts in groups if texts]


def _list_texts(element: LexborNode) -> list[str]:
    texts = (node for node in element.traverse(include_text=True) if node.is_text_node)
    return [text for node in texts if (text := fold(node.text_content or "")) and _is_visible(node.parent)]


def _is_visible(element: LexborNode | None) -> bool:
    while element is not None and element.tag != "body":
        if element.tag in _NOT_TEXT or (is_hidden(element) and element.css_first("h1, main") is None):
            return False
        element = element.parent
    return True


def _read_courts(benchmark: Benchmark) -> Iterator[Page]:
    folder = benchmark.require("juriscraper", "tests/examples of freelawproject/juriscraper")
    sites = set()
    for path in sorted(folder.glob("o*/united_states/*_example*.compare.json")):
        source, cases = path.with_name(path.name.replace(".compare.json", ".html")), json.loads(path.read_bytes())
        if not source.exists() or len(cases) < MIN_COURT_ROWS:
            continue
        state = path.name[:2]  # the courts of a state often share their software
        site = site_key(cases[0].get("download_urls", "")) or state
        if site in sites or not benchmark.includes(state):
            continue
        html = source.read_text("utf-8", "replace")
        body = HtmlPage(html).elements("body")[0]
        text = "".join(_list_texts(body))
        keys = ([fold(case.get(name) or "") for name in ("docket_numbers", "case_names")] for case in cases)
        records = [shown for pair in keys if (shown := [key for key in pair if key and key in text])]
        if len(records) >= MIN_SHARE * len(cases) and len(cases) >= MIN_SHARE * _count_dockets(body, cases):
            sites.add(site)
            yield Page(source.stem, f"https://{site}/", html, {"page_type": "court", "records": records})


def _count_dockets(body: LexborNode, cases: Sequence[dict[str, str]]) -> int:
    """Count the texts that look like the labelled docket numbers. Some scrapers read only a part of their page."""
    shapes = {re.sub(r"\d", r"\\d", re.escape(case.get("docket_numbers") or "")) for case in cases} - {""}
    return len(set(re.findall(rf"(?<![\w-])(?:{'|'.join(sorted(shapes))})(?![\w-])", body.text(separator=" "))))


def fold(text: str) -> str:
    return re.sub(r"[\W_]+", "", text.casefold())
