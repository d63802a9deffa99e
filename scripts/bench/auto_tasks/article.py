"""Articles, beside trafilatura: fields and page types on WCXB, text on two news sets, and dates on htmldate's sets.

Both are scored by the same rules, and a page that gives no row counts as wrong in every field. A title must have the
label's words, and an author the label's words in any order, apart from "and". A date must be the label's day.

Some date labels are the date of the last update, which swarm returns only if there is no publication date. Dates are
therefore also scored without the pages whose markup or text gives the label as a modification date only.

The model that chooses the text is trained on the tune split, so only the held-out split measures it.
"""

from __future__ import annotations

import datetime
import json
import re
from collections import Counter
from collections.abc import Callable, Iterator
from statistics import mean, stdev
from typing import Any, Final
from urllib.parse import urljoin, urlsplit

from swarm.apps.crawler.extract.auto.article import find_articles
from swarm.apps.crawler.extract.auto.page_types import AutoRow

from .harness import Benchmark, Page, Score, read_gzip, run_extractor, site_key
from .product import read_products
from .records import read_lists

#: No setting of trafilatura is the best on every set.
_SETTINGS: Final = ("", "fast", "favor_precision", "favor_recall")
_TRAFILATURA: Final = """
import trafilatura
def extract(page):
    url, html, setting = page
    options = {setting: True} if setting else {}
    document = trafilatura.bare_extraction(html, url=url, with_metadata=True, include_comments=False, **options)
    return {name: getattr(document, name) for name in ("title", "author", "date", "text")}
"""


def split_words(text: str | None) -> list[str]:
    return re.findall(r"\w+", (text or "").lower())


#: The label of each column, and the form in which values are compared.
FIELDS: Final[dict[str, tuple[str, Callable[[str], object]]]] = {
    "title": ("title", lambda title: "".join(split_words(title))),
    "author": ("author", lambda author: frozenset(split_words(author)) - {"and"}),
    "date": ("publish_date", lambda date: date[:10]),
}


def score_text(text: str | None, label: str | None, *, run_length: int) -> float:
    """Return the F1 of runs of consecutive words."""
    found, expected = (
        Counter(tuple(words[start : start + run_length]) for start in range(len(words) - run_length + 1))
        for words in (split_words(text), split_words(label))
    )
    return 2 * (found & expected).total() / max(found.total() + expected.total(), 1)


def is_update_label(page: Page) -> bool:
    """Return whether the page's source calls the labelled date a modification, and never a publication."""
    try:
        date = datetime.date.fromisoformat(page.labels.get("publish_date") or "")
    except ValueError:
        return False
    forms = rf"{date}|{date:%b}\w*\.? 0?{date.day}\w*,? {date.year}|{date.day}\w* {date:%b}\w*,? {date.year}"
    sources = (page.html, re.sub(r"(?:<[^<>]*>|\s)+", " ", page.html))
    is_update, is_publication = (
        any(re.search(rf"(?:{word})\D{{0,25}}(?:{forms})", source, re.IGNORECASE) for source in sources)
        for word in ("modified|updated", "published|posted")
    )
    return is_update and not is_publication


def run(benchmark: Benchmark) -> None:
    pages = list(benchmark.read_wcxb())
    articles = [page for page in pages if page.labels["page_type"] == "article"]
    accepted = _compare(benchmark, "WCXB", articles)
    others = [page for page in pages if page.labels["page_type"] != "article"]
    results, _ = run_extractor(find_articles, others)
    wrong = Counter(page.labels["page_type"] for page, rows in zip(others, results, strict=True) if rows)
    print(f"  is an article: {Score(right=accepted, found=accepted + wrong.total(), expected=len(articles))}")
    totals = Counter(page.labels["page_type"] for page in others)
    print("    rows for other types:", ", ".join(f"{name} {wrong[name]}/{totals[name]}" for name in sorted(totals)))
    homes = [
        page._replace(url=urljoin(page.url, "/welcome")) for page in others if urlsplit(page.url).path in ("", "/")
    ]
    for name, group in (
        ("home pages moved to another URL", homes),
        ("Zyte's products", read_products(benchmark)),
        ("labelled lists", [page for page in read_lists(benchmark) if page.labels["records"]]),
    ):
        print(f"    rows for {name}: {sum(map(bool, run_extractor(find_articles, group)[0]))}/{len(group)}")

    _compare(benchmark, "AEB", list(read_aeb(benchmark)), run_length=4)
    _compare(benchmark, "Fundus", list(read_fundus(benchmark)), run_length=4)
    for name in ("default", "mediacloud_2020"):
        _compare(benchmark, f"htmldate {name}", list(read_htmldate(benchmark, name)))


def read_aeb(benchmark: Benchmark) -> Iterator[Page]:
    """Yield this split's pages of Zyte's article extraction benchmark."""
    folder = benchmark.require("aeb", "a checkout of scrapinghub/article-extraction-benchmark")
    for name, label in json.loads((folder / "ground-truth.json").read_bytes()).items():
        if benchmark.includes(site_key(label["url"])):
            html = read_gzip(folder / f"html/{name}.html.gz")
            yield Page(name, label["url"], html, {"main_content": label["articleBody"]})


def read_fundus(benchmark: Benchmark) -> Iterator[Page]:
    """Yield this split's news pages from the tests of Fundus, whose labels come from a parser for each publisher."""
    folder = benchmark.require("fundus", "tests/resources/parser/test_data of flairNLP/fundus")
    for path in sorted(folder.glob("*/*.json")):
        sources = json.loads((path.parent / "meta.info").read_bytes())
        files = sorted(path.parent.glob(f"{path.stem}_[0-9]*.html.gz"))
        versions = json.loads(path.read_bytes())
        if len(files) != len(versions):  # each version of a parser has one page, in the order of their dates
            continue
        for file, version in zip(files, sorted(versions), strict=True):
            url, label = sources[file.name]["url"], versions[version]
            if benchmark.includes(site_key(url)) and (body := label.get("body")):
                lines = [line for part in body["sections"] for line in part["headline"] + part["paragraphs"]]
                labels = {
                    "title": label.get("title"),
                    "author": ", ".join(label.get("authors") or ()),
                    "main_content": "\n\n".join(body["summary"] + lines),
                }
                yield Page(file.name, url, read_gzip(file), labels)


def read_htmldate(benchmark: Benchmark, name: str) -> Iterator[Page]:
    """Yield this split's pages of one of htmldate's evaluation sets. Not all of them are articles."""
    folder = benchmark.require("htmldate/tests", "tests/ of adbar/htmldate")
    paths = {path.name: path for path in sorted(folder.glob("*/*"))}
    for url, label in json.loads((folder / f"eval_{name}.json").read_bytes()).items():
        if benchmark.includes(site_key(url)) and isinstance(label["date"], str):  # a missing label is NaN
            content = paths[label["file"]].read_bytes()
            try:
                html = content.decode()
            except UnicodeDecodeError:
                html = content.decode("cp1252", "replace")
            yield Page(label["file"], url, html, {"publish_date": label["date"]})


def _compare(benchmark: Benchmark, name: str, pages: list[Page], *, run_length: int = 1) -> int:
    """Print our scores and the peer's, and return the number of pages that gave us a row."""
    results, cpu_ms = run_extractor(find_articles, pages)
    ours = [rows[0].values if rows else {} for rows in results]
    systems = {"swarm": (ours, cpu_ms)}
    for setting in _SETTINGS if "main_content" in pages[0].labels else _SETTINGS[:1]:
        if peer := benchmark.run_peer(_TRAFILATURA, [(page.url, page.html, setting) for page in pages]):
            systems[f"trafilatura {setting}".strip()] = ([values or {} for values in peer[0]], peer[1])
    updates = {page.id for page in pages if is_update_label(page)}
    for system, (rows, cpu_ms) in systems.items():
        print(f"  {name}, {system}: rows for {sum(map(bool, rows))} of {len(pages)} articles, {cpu_ms:.1f} ms per page")
        pairs = list(zip(pages, rows, strict=True))
        for column in FIELDS:
            _print_field(column, pairs, shows_errors=benchmark.shows_errors and system == "swarm")
        if any(page.labels.get("publish_date") for page in pages):
            print("    excluding labels that are modification dates:")
            _print_field("date", [pair for pair in pairs if pair[0].id not in updates], shows_errors=False)
            print("    where swarm gives a row:")
            _print_field("date", [pair for pair, row in zip(pairs, ours, strict=True) if row], shows_errors=False)
        if "main_content" not in pages[0].labels:
            continue
        scores = [
            score_text(row.get("text"), page.labels.get("main_content"), run_length=run_length) for page, row in pairs
        ]
        common = [score for score, row in zip(scores, ours, strict=True) if row]
        print(f"    text    mean F1 {mean(scores):.3f}, or {mean(common):.3f} where swarm gives a row")
        print(f"            standard error {stdev(common) / len(common) ** 0.5:.3f}")
        if system == "swarm":
            _print_guesses([rows[0] for rows in results if rows], common)
    return sum(map(bool, ours))


def _print_guesses(rows: list[AutoRow], scores: list[float]) -> None:
    for name, is_guessed in (("guessed", True), ("not guessed", False)):
        group = [score for row, score in zip(rows, scores, strict=True) if ("text" in row.guessed) == is_guessed]
        print(f"            {name}: {len(group)} texts, {sum(score < 0.9 for score in group)} with an F1 below 0.9")


def _print_field(column: str, pairs: list[tuple[Page, dict[str, Any]]], *, shows_errors: bool) -> None:
    key, normalize = FIELDS[column]
    labelled = [(page, row.get(column)) for page, row in pairs if page.labels.get(key)]
    if not labelled:
        return
    wrong = [(page, value) for page, value in labelled if normalize(value or "") != normalize(page.labels[key])]
    unlabelled = sum(bool(row.get(column)) for page, row in pairs if not page.labels.get(key))
    print(
        f"    {column:<7} {1 - len(wrong) / len(labelled):.1%} of {len(labelled)} right,"
        f" {sum(bool(value) for _, value in wrong)} wrong values; {unlabelled} values on pages without a label"
    )
    for page, value in wrong if shows_errors else ():
        print(f"      {page.id}: {value!r}, expected {page.labels[key]!r}")
