"""Selectors by example: learn each field on one recipe page of a site, and read it from another.

recipes/ is tests/test_data of hhursev/recipe-scrapers. The first two pages of a site are used in both directions. The
learner sees one page and one value, so the check on similar pages that ``swarm crawl`` adds is not scored here.

A text field is scored if its label fills a whole visible text node on both pages, which is all that autoscraper can
learn. Numbers and images are scored separately, if their label is in the visible text or an attribute of both pages.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from auto_tasks.harness import Benchmark, Page, Score
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.learning.learn import Sample, learn_field
from swarm.apps.crawler.extract.page_data import PageData
from swarm.apps.crawler.extract.parse import records_of

TEXT_FIELDS: Final = ("title", "author", "description", "category", "cuisine", "yields", "cooking_method")
OTHER_FIELDS: Final = ("ratings", "ratings_count", "prep_time", "cook_time", "image")
_JSONLD: Final = re.compile(r"application/ld(?:\+|&#x2B;|&#43;)json", re.IGNORECASE)
_AUTOSCRAPER: Final = """
from autoscraper import AutoScraper

def extract(item):
    first, second, examples = item
    scraper = AutoScraper()
    scraper.build(html=first, wanted_dict={name: [value] for name, value in examples.items()})
    found = scraper.get_result_exact(html=second, group_by_alias=True)
    return {name: values[0] for name, values in found.items() if values}
"""


class Case(NamedTuple):
    source: Page
    target: Page
    fields: list[str]


def run(benchmark: Benchmark) -> None:
    cases = list(read_cases(benchmark))
    print(f"  {len(cases) // 2} sites")
    for title, has_jsonld in (("swarm", True), ("swarm, JSON-LD removed", False)):
        text, other, start = Score(), Score(), time.process_time()
        for case in cases:
            source, target = (parse_page(page, has_jsonld=has_jsonld) for page in case[:2])
            for name in case.fields:
                best = learn_field(name, [Sample(*source, [case.source.labels[name]])])[:1]
                value = records_of(*target, {name: best[0].expression})[0][name] if best else None
                label = case.target.labels[name]
                is_right = (text if name in TEXT_FIELDS else other).add(normalize(value), [normalize(label)])
                if benchmark.shows_errors and not is_right:
                    expression = best[0].expression if best else None
                    print(f"    {case.source.id} {name}={expression}: {value!r:.50} for {label!r:.50}")
        cpu_ms = 1000 * (time.process_time() - start) / max(len(cases), 1)
        print(f"  {title}: text {text}; numbers and images {other}; {cpu_ms:.0f} ms per pair of pages")
    examples = [{name: case.source.labels[name] for name in case.fields if name in TEXT_FIELDS} for case in cases]
    inputs = [(case.source.html, case.target.html, one) for case, one in zip(cases, examples, strict=True)]
    if peer := benchmark.run_peer(_AUTOSCRAPER, inputs):
        text = Score()
        for case, names, found in zip(cases, examples, peer[0], strict=True):
            for name in names:
                text.add(normalize((found or {}).get(name)), [normalize(case.target.labels[name])])
        print(f"  autoscraper: text {text}; {peer[1]:.0f} ms per pair of pages")


def read_cases(benchmark: Benchmark) -> Iterator[Case]:
    for site in sorted(benchmark.require("recipes", "tests/test_data of hhursev/recipe-scrapers").iterdir()):
        paths = [path for path in sorted(site.glob("*.testhtml")) if path.with_suffix(".json").exists()][:2]
        if len(paths) == 2 and benchmark.includes(site.name.removeprefix("www.")):
            pages = []
            for path in paths:
                labels = json.loads(path.with_suffix(".json").read_bytes())
                url = labels.get("canonical_url") or f"https://{site.name}/"
                pages.append(Page(f"{site.name}/{path.stem}", url, path.read_text("utf-8", "replace"), labels))
            first, second = pages
            fields = sorted(set(_list_present(first)) & set(_list_present(second)))
            yield from (Case(first, second, fields), Case(second, first, fields))


def _list_present(page: Page) -> Iterator[str]:
    tree = HtmlPage(page.html)
    texts = {
        " ".join((node.text_content or "").split())
        for element in tree.elements("body :not(script, style, noscript)")
        for node in element.iter(include_text=True)
        if node.is_text_node
    }
    numbers = {float(number) for text in texts if len(text) < 40 for number in re.findall(r"\d+(?:\.\d+)?", text)}
    urls = {element.attrs.get("src") or element.attrs.get("content") for element in tree.elements("img, meta")}
    for name in (*TEXT_FIELDS, *OTHER_FIELDS):
        value, present = page.labels.get(name), texts if name in TEXT_FIELDS else urls if name == "image" else numbers
        if value and isinstance(value, str | int | float) and value in present:
            yield name


def parse_page(page: Page, *, has_jsonld: bool = True) -> tuple[HtmlPage, PageData]:
    html = page.html if has_jsonld else _JSONLD.sub("text/plain", page.html)
    tree = HtmlPage(html)
    return tree, PageData(tree, html, page.url)


def normalize(value: Any) -> Any:
    if isinstance(value, str):
        return " ".join(value.split()) or None
    return value if value is None or isinstance(value, int | float) else repr(value)
