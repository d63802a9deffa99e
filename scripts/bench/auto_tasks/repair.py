"""Repair: alter the layout of a recipe site, and find each field again from its earlier values.

recipes/ is tests/test_data of hhursev/recipe-scrapers. A case is a field whose label fills an element with the same tag
and class on a site's first two pages. Few sites have more pages, so each page is copied with other values. The repair
sees six pages. It is judged on those, on two further copies, and on up to two further real pages.

Each case gets one seeded alteration, and half of the cases lose their JSON-LD and meta tags. A repair is right if it
gives every page's current value, or if none is made for a field that was removed. It is wrong if it gives any other
value, and missed if none is made or it leaves a page without a value.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import json
import random
import re
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

import lxml.html
from lxml.html import HtmlElement

from auto_tasks.harness import Benchmark
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.learning.repair import find_repairs
from swarm.apps.crawler.extract.page_data import PageData
from swarm.apps.crawler.extract.parse import records_of

FIELDS: Final = ("title", "author", "description", "category", "cuisine", "ratings", "ratings_count", "cook_time")
FIELDS_PER_SITE: Final = 2
SEEN_PAGES: Final = 6
#: The root also passes this many pages as they were in the earlier run.
ORIGINALS: Final = 4
UNSEEN_COPIES: Final = 2
#: The class by which the old selector finds the field. Every alteration removes it.
MARK: Final = "bench-mark"
WORDS: Final = ("Quick", "Rustic", "Golden", "Simple", "Festive", "Summer", "Winter", "Classic")
TAGS: Final = {"h1": "h2", "h2": "div", "h3": "h4", "p": "div", "span": "b", "strong": "span", "em": "span"}


class Page(NamedTuple):
    tree: HtmlElement
    value: Any

    @property
    def element(self) -> HtmlElement:
        return self.tree.find_class(MARK)[0]


@functools.cache
def _invent_name(seed: str, letters: str) -> str:
    return "".join(random.Random(seed).choices(letters, k=7))


def rename_classes(page: Page, seed: str, form: str = "{}", letters: str = "abcdeiklmnorstu") -> None:
    for element in page.tree.xpath("//*[@class or @id]"):
        for attribute in {"class", "id"} & set(element.attrib):
            names = [
                name if name == MARK else form.format(_invent_name(seed + name, letters))
                for name in element.get(attribute).split()
            ]
            element.set(attribute, " ".join(names))


def hash_classes(page: Page, seed: str) -> None:
    rename_classes(page, seed, "css-{}", "abcdef0123456789")


def wrap(page: Page, seed: str) -> None:
    element = page.element
    element.set("class", MARK)
    inner = element.makeelement("span")
    inner.text, element.text = element.text, None
    inner.extend(list(element))
    element.append(inner)
    for name in ("inner", "outer"):
        wrapper = element.makeelement("span", {"class": name})
        wrapper.tail, element.tail = element.tail, None
        element.addprevious(wrapper)
        wrapper.append(element)
        element = wrapper


def move(page: Page, seed: str) -> None:
    element, body = page.element, page.tree.body
    moved = copy.deepcopy(element)
    moved.tail = None
    element.drop_tree()
    box = body.makeelement("section", {"class": "summary"})
    box.append(moved)
    body.insert(random.Random(seed).choice([0, len(body)]), box)
    rename_classes(page, seed)


def change_tags(page: Page, seed: str) -> None:
    page.element.set("class", MARK)
    for element in page.tree.body.iter(*TAGS):
        element.tag = TAGS[element.tag]


#: "change values" also renames the classes, and shows the former value beside the new one on a third of the pages.
#: "remove" deletes every occurrence, but a list of related items on all pages shows the values of some.
ALTERATIONS: Final[dict[str, Callable[[Page, str], None]]] = {
    "rename classes": rename_classes,
    "hash classes": hash_classes,
    "wrap": wrap,
    "move": move,
    "change tags": change_tags,
    "change values": rename_classes,
    "remove": rename_classes,
}


def run(benchmark: Benchmark) -> None:
    scores: defaultdict[str, Counter[str]] = defaultdict(Counter)
    cpu_s = 0.0
    for seed, name, real in _read_cases(benchmark):
        rng = random.Random(seed)
        alteration, has_metadata = rng.choice(list(ALTERATIONS)), rng.random() < 0.5
        is_constant = real[0].value == real[1].value
        pages = [*real[:2], *_make_copies(real, is_constant=is_constant), *real[2:]]
        earlier = [[{name: page.value}] for page in pages[:SEEN_PAGES]]
        originals = [_parse(copy.deepcopy(page), has_metadata=has_metadata) for page in pages[:ORIGINALS]]
        pages = [_alter(pages, index, alteration, seed) for index in range(len(pages))]
        parsed = [_parse(page, has_metadata=has_metadata) for page in pages]
        old = f".{MARK} {'text' if isinstance(real[0].value, str) else 'number'}:"
        start = time.process_time()
        finding = find_repairs(
            [*parsed[:SEEN_PAGES], *originals], earlier=earlier, selectors={name: old}, each=None, fields=[name]
        )
        cpu_s += time.process_time() - start
        selector = finding[name].selector
        values = [records_of(*one, {name: selector})[0][name] or None if selector else None for one in parsed]
        differences = [(value, page.value) for value, page in zip(values, pages, strict=True) if value != page.value]
        verdict = "wrong" if any(value for value, _ in differences) else "missed" if differences else "right"
        for group in ("all", alteration, "constant values" if is_constant else "varying values"):
            scores[group][verdict] += 1
        if benchmark.shows_errors and differences:
            print(f"    {verdict} {seed} ({alteration}): {selector or finding[name].evidence}: {differences[0]!r:.100}")
    for group in ("all", *ALTERATIONS, "varying values", "constant values"):
        total = max(scores[group].total(), 1)
        shares = ", ".join(
            f"{scores[group][verdict] / total:.1%} {verdict}" for verdict in ("right", "wrong", "missed")
        )
        print(f"  {group}: {shares} of {scores[group].total()}")
    print(f"  {1000 * cpu_s / max(scores['all'].total(), 1):.0f} ms per repair, including parsing")


def _read_cases(benchmark: Benchmark) -> Iterator[tuple[str, str, list[Page]]]:
    for site in sorted(benchmark.require("recipes", "tests/test_data of hhursev/recipe-scrapers").iterdir()):
        paths = [path for path in sorted(site.glob("*.testhtml")) if path.with_suffix(".json").exists()][:4]
        if len(paths) < 2 or not benchmark.includes(site.name.removeprefix("www.")):
            continue
        parser = lxml.html.HTMLParser(encoding="utf-8")
        trees = [lxml.html.document_fromstring(path.read_bytes(), parser) for path in paths]
        labels = [json.loads(path.with_suffix(".json").read_bytes()) for path in paths]
        cases = 0
        for name in random.Random(site.name).sample(FIELDS, len(FIELDS)):
            places = [_find_places(tree, one.get(name)) for tree, one in zip(trees, labels, strict=True)]
            shared = [key for key in places[0] if key in places[1]]
            if shared and cases < FIELDS_PER_SITE:
                cases += 1
                key = next((key for key in shared if key[0] == "h1"), shared[0])
                marked = [_mark(one[key], label[name]) for one, label in zip(places, labels, strict=True) if key in one]
                yield f"{site.name}/{name}", name, marked


def _find_places(tree: HtmlElement, value: Any) -> dict[tuple[str, str], HtmlElement]:
    """Return the childless elements that hold a value, by tag and class."""
    if not value or not isinstance(value, str | int | float):
        return {}
    text = value if isinstance(value, str) else f"{value:g}"
    places: dict[tuple[str, str], HtmlElement] = {}
    for element in tree.xpath("//body//*[not(*)][normalize-space() = $text]", text=text):
        is_unread = any(one.tag in ("script", "noscript", "svg", "template") for one in element.iterancestors())
        if not is_unread and element.tag not in ("script", "option", "title") and not len(element):
            places.setdefault((element.tag, element.get("class", "")), element)
    return places


def _mark(element: HtmlElement, value: Any) -> Page:
    element.classes.add(MARK)
    page = Page(copy.deepcopy(element.getroottree().getroot()), value)
    element.classes.remove(MARK)
    return page


def _make_copies(real: list[Page], *, is_constant: bool) -> Iterator[Page]:
    """Yield further pages. A constant value differs only on the unseen ones."""
    for index in range(2, SEEN_PAGES + UNSEEN_COPIES):
        page = Page(copy.deepcopy(real[index % 2].tree), real[index % 2].value)
        if not is_constant or index >= SEEN_PAGES:
            value = f"{WORDS[index]} {page.value}" if isinstance(page.value, str) else round(page.value + index, 2)
            page = _rewrite(page, value, in_text=not is_constant)
        yield page


def _rewrite(page: Page, value: Any, *, in_text: bool) -> Page:
    """Change a value as the site's database would. Other text that equals a constant may be part of the template."""
    old, new = (one if isinstance(one, str) else f"{one:g}" for one in (page.value, value))

    def replace(text: str, *, is_script: bool = False) -> str:
        if not isinstance(page.value, str):  # a number is too short to be replaced inside other text
            pattern = rf'(?<=["M:T]){re.escape(old)}(?=["M,}}])' if is_script else rf"^\s*{re.escape(old)}\s*$"
            return re.sub(pattern, new, text)
        before, after = (json.dumps(one)[1:-1] if is_script and old not in text else one for one in (old, new))
        return re.sub(rf"(?<!\w){re.escape(before)}(?!\w)", lambda _: after, text)

    for element in page.tree.iter():
        is_script = element.tag == "script"
        with contextlib.suppress(ValueError):  # lxml does not accept control characters
            if element.text and (is_script or (in_text and old in element.text)):
                element.text = replace(element.text, is_script=is_script)
            if element.tail and in_text and old in element.tail:
                element.tail = replace(element.tail)
            for name, text in element.items():
                if old in text and name != "class" and (in_text or name == "content"):
                    element.set(name, replace(text))
    page.element.text = new
    return Page(page.tree, value)


def _alter(pages: list[Page], index: int, alteration: str, seed: str) -> Page:
    page = pages[index]
    if alteration == "change values" and index % 3 == 0:
        former = page.element.makeelement(page.element.tag, {"class": "former"})
        former.text = page.element.text
        page = _rewrite(
            page, f"New {page.value}" if isinstance(page.value, str) else round(page.value + 11, 2), in_text=True
        )
        page.element.addprevious(former)
    if alteration == "remove":
        page = Page(_rewrite(page, "", in_text=True).tree, None)
        related = "".join("<li><a></a></li>" for _ in pages[:3])
        related = lxml.html.fragment_fromstring(f'<ul class="more">{related}</ul>')
        for link, other in zip(related.iter("a"), pages, strict=False):
            link.text = str(other.value)
        page.tree.body.append(related)
    ALTERATIONS[alteration](page, seed)
    if alteration == "remove":
        page.element.drop_tree()
    else:
        page.element.classes.remove(MARK)
    return page


def _parse(page: Page, *, has_metadata: bool) -> tuple[HtmlPage, PageData]:
    for element in () if has_metadata else page.tree.xpath("//script | //meta | //head/title"):
        element.drop_tree()
    html = lxml.html.tostring(page.tree, encoding="unicode")
    tree = HtmlPage(html)
    return tree, PageData(tree, html, "https://recipes.example/")
