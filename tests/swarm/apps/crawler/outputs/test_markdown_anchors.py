"""Links between the pages of a Markdown folder, and the anchors that they need."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarm.apps.crawler.extract.parse import extract
from swarm.apps.crawler.outputs.markdown.anchors import describe_targets
from swarm.apps.crawler.outputs.markdown.documents import TARGETS
from swarm.apps.crawler.outputs.markdown.folder import Folder

pytestmark = pytest.mark.filterwarnings("ignore:SOCKS support in urllib3")  # on importing trafilatura

ANCHOR = '<a id="x"></a>'


def save(folder: Path, pages: dict[str, str]) -> dict[str, str]:
    """Return the text of each saved file, without its front matter."""
    rows = []
    for path, page in pages.items():
        url = f"http://site/{path}"
        row = extract(page.encode(), "utf-8", {"markdown": "main markdown:"}, base_url=url)[0]
        rows.append({**row, "_url": url, TARGETS: describe_targets(page)})
    Folder(str(folder)).write(rows)
    return {file.stem: file.read_text().split("---\n\n", 1)[1].strip() for file in folder.glob("*.md")}


@pytest.mark.parametrize(
    ("html", "markdown"),
    [
        ("<h2><a id=x></a>Pots</h2><p id=unused>Clay", f"## {ANCHOR}Pots\n\nClay"),
        ("<section id=x><h2>Pots</h2><p>Clay</section>", f"## {ANCHOR}Pots\n\nClay"),
        ("<p><a href=/c>Pots</a></p><a name=x></a><p>Pots<p>Clay", f"[Pots](http://site/c)\n\n{ANCHOR}Pots\n\nClay"),
        ("<ol><li>Tin<li id=x>Gold <img alt=Yes></ol>", f"1. Tin\n2. {ANCHOR}Gold Yes"),
        ("<table><tr><th>Tin<th id=x>Gold</table>", f"| Tin | {ANCHOR}Gold |\n| --- | --- |"),
        ("<blockquote><pre id=x>a\n\nb</pre></blockquote>", f"> {ANCHOR}\n> ```\n> a\n>\n> b\n> ```"),
        ("<p>Clay</p><a id=x></a>", f"Clay\n\n{ANCHOR}"),
        ("<p>Clay", "Clay"),
        ("<p><code>a | b</code><p id=x><code>c | d</code>", f"`a | b`\n\n{ANCHOR}`c | d`"),
    ],
)
def test_a_linked_id_becomes_an_anchor(tmp_path: Path, html: str, markdown: str) -> None:
    pages = {"a": "<main><a href=b#x>See</a></main>", "b": f"<nav><p>Pots<p>Gold<p>Cups</nav><main>{html}</main>"}
    assert save(tmp_path, pages) == {"a": "[See](b.md#x)", "b": markdown}


def test_an_id_is_decoded_and_escaped(tmp_path: Path) -> None:
    page = "<main><p id='茶\"&#13;'>Tea</p><a href=#%E8%8C%B6%22%0D>Up</a></main>"
    assert save(tmp_path, {"a": page}) == {"a": '<a id="茶&#34;&#13;"></a>Tea\n\n[Up](a.md#%E8%8C%B6%22%0D)'}


@pytest.mark.parametrize(("href", "path", "name"), [("b c", "b%20c", "b_c"), ("b?y=2&x=1", "b?x=1&y=2", "b_x_1_y_2")])
def test_another_spelling_of_a_saved_url_becomes_relative(tmp_path: Path, href: str, path: str, name: str) -> None:
    pages = {"a": f"<main><a href='{href}#x'>See</a></main>", path: "<main id=x>Tea</main>"}
    assert save(tmp_path, pages) == {"a": f"[See]({name}.md#x)", name: f"{ANCHOR}Tea"}
