"""Generated selectors match the same elements of generated documents as in Chromium."""

from __future__ import annotations

import html
import json
import os
import random
import re
import subprocess

import pytest

from harness.patience import TEST_TIMEOUT_S
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.selectors import read_selector
from swarm.system.process.browser import find_browser
from tests.swarm.apps.crawler.browser.harness import PROGRAM

#: Set SELECTOR_SEED to try other cases.
SEED = int(os.environ.get("SELECTOR_SEED", "1"))
DOCUMENTS = 5
SELECTORS = 400
TAGS = ("div", "section", "span", "ul")
CONDITIONS = (
    *(
        ".x",
        ".y",
        ".X",
        "[title]",
        "[title=a]",
        '[title="a b"]',
        "[title~=b]",
        "[title^=a]",
        "[title$=b]",
        "[title*=' ']",
    ),
    *("[title|=a]", "[title=A i]", "[title='']", "[title^='']", '[title=" :is(a"]', ":empty", ":root"),
    *(":first-child", ":last-child", ":only-child", ":first-of-type", ":last-of-type", ":only-of-type"),
    *(":nth-child(2)", ":nth-child(odd)", ":nth-last-child(-n+2)", ":nth-of-type(2n)", ":nth-last-of-type(2)"),
)
COMBINATORS = (" ", " ", " > ", " + ", " ~ ", ">")
SCRIPT = """<!doctype html><body><script>
const [documents, selectors] = %s;
const matches = documents.map((text) => {
  const page = new DOMParser().parseFromString(text, "text/html");
  return selectors.map((selector) => [...page.querySelectorAll(selector)].map((element) => element.id));
});
document.body.textContent = JSON.stringify(matches);
</script>"""


def generate_document(rng):
    ids = iter(range(10_000))

    def generate_children(depth):
        parts = []
        for _ in range(rng.randint(0 if depth else 2, 4) if depth < 4 else 0):
            tag = rng.choice(TAGS)
            classes = rng.choice(("", "", " class=x", " class=y", ' class="x y"'))
            title = rng.choice(("", "", " title", " title=a", ' title="a b"', " title=A-b", ' title=" :is(a"'))
            parts.append(f"<{tag} id=n{next(ids)}{classes}{title}>{generate_children(depth + 1)}</{tag}>")
            parts.append(rng.choice(("", "", "text", " ", "<!-- -->")))
        return "".join(parts) or rng.choice(("", "text", " ", "<!-- -->"))

    return f"<!doctype html><!-- --><html id=html><head id=head></head><body id=body>{generate_children(0)}"


def generate_list(rng, depth, *, in_has=False):
    return ", ".join(generate_complex(rng, depth, in_has) for _ in range(rng.choice((1, 1, 2))))


def generate_complex(rng, depth, in_has):
    text = generate_compound(rng, depth, in_has)
    for _ in range(rng.choice((0, 0, 1) if depth else (0, 1, 1, 2))):
        text += rng.choice(COMBINATORS) + generate_compound(rng, depth, in_has)
    return text


def generate_compound(rng, depth, in_has):
    tag = rng.choice((*TAGS, "", "", "", "*"))
    count = rng.choice((0, 0, 1) if tag else (1, 1, 1, 2))
    return tag + "".join(generate_condition(rng, depth, in_has) for _ in range(count))


def generate_condition(rng, depth, in_has):
    if depth == 2 or rng.random() < 0.55:
        return rng.choice(CONDITIONS)
    name = rng.choice(("is", "is", "not", "not", "where", "nth-child", "is" if in_has else "has"))
    prefix = {"has": rng.choice(("", "> ", "+ ", "~ ")), "nth-child": rng.choice(("1 of ", "even of "))}.get(name, "")
    return f":{name}({prefix}{generate_list(rng, depth + 1, in_has=in_has or name == 'has')})"


def match_in_chromium(documents, selectors, directory):
    page = directory / "page.html"
    page.write_text(SCRIPT % json.dumps([documents, selectors]).replace("<", "\\u003c"))
    options = ["--headless", "--no-sandbox", "--host-resolver-rules=MAP * ~NOTFOUND", f"--user-data-dir={directory}"]
    command = [find_browser(PROGRAM), *options, "--dump-dom", page.as_uri()]
    output = subprocess.run(command, capture_output=True, text=True, check=True, timeout=TEST_TIMEOUT_S).stdout
    return json.loads(html.unescape(re.search("<body>(.*)</body>", output, re.DOTALL)[1]))


def match_ids(page, text):
    ids = read_selector("id", "@id")
    return [row.first(ids, "id") for row in page.rows(read_selector("each", text), [ids])]


@pytest.mark.browser
def test_generated_selectors_match_as_in_chromium(tmp_path):
    rng = random.Random(SEED)
    documents = [generate_document(rng) for _ in range(DOCUMENTS)]
    selectors = [generate_list(rng, 0) for _ in range(SELECTORS)]
    expected = match_in_chromium(documents, selectors, tmp_path)

    different = set()
    for document, matches in zip(documents, expected, strict=True):
        page = HtmlPage(document)
        for selector, ids in zip(selectors, matches, strict=True):
            if match_ids(page, selector) != ids:
                different.add(selector)

    assert sorted(different, key=len) == []
    assert sum(map(any, zip(*expected, strict=True))) > SELECTORS / 2


@pytest.mark.parametrize("css", [":is(ul, ol) a:not(.x, .y)", "body :where(ul) a", "a:not(:is(ol, p) *, .x)"])
def test_a_leading_pseudo_class_matches_any_ancestor(css):
    page = HtmlPage("<ul><li><a>Tea</a></ul><p><b><a>Cup</a></b></p>")

    assert page.all(read_selector("name", f"{css}::text"), "name") == ["Tea"]
    assert [element.text() for element in page.elements(css)] == ["Tea"]
