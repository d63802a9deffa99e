"""Code samples in Markdown, in the markup of Expressive Code 0.41 (Starlight), Shiki 3 and plain HTML."""

import pytest

from swarm.apps.crawler.extract.parse import extract

pytestmark = pytest.mark.filterwarnings("ignore:SOCKS support in urllib3")  # on importing trafilatura

URL = "https://docs.example/"
#: A line, the content of a blank one, the separator, and the classes of removed and added lines.
STYLES = {
    "expressive code": ("<div class='ec-line {mark}'><div class=code>{text}</div></div>", "\n", "", "del", "ins"),
    "numbered": (
        "<div class='ec-line {mark}'><div class=gutter><div class=ln>7</div></div><div class=code>{text}</div></div>",
        *("\n", "", "del", "ins"),
    ),
    "shiki": ("<span class='line {mark}'>{text}</span>", "", "\n", "diff remove", "diff add"),
    "empty blocks": ("<div class='{mark}'>{text}</div>", "", "", "removed", "added"),
    "line breaks": ("<div class='{mark}'>{text}</div>", "<br>", "", "deleted", "inserted"),
}


def convert(html):
    page = f"<main><h1>Guide</h1>{html}</main>"
    return extract(page.encode(), None, {"text": "markdown:"}, base_url=URL)[0]["text"].removeprefix("# Guide\n\n")


def highlight(style, lines):
    """Return a block whose lines are marked by their first character, as in a diff."""
    template, blank, separator, removed, added = style
    marks = {"-": removed, "+": added}
    elements = (template.format(mark=marks.get(line[:1], ""), text=line[1:] or blank) for line in lines)
    return f"<pre data-language=js><code>{separator.join(elements)}</code></pre>"


@pytest.mark.parametrize("style", STYLES.values(), ids=STYLES)
def test_a_sample_keeps_its_blank_lines_and_its_language(style):
    html = highlight(style, [" const text = `a", "", "   b", "", "", " c`;"])

    assert convert(html) == "```js\nconst text = `a\n\n  b\n\n\nc`;\n```"


@pytest.mark.parametrize("style", STYLES.values(), ids=STYLES)
@pytest.mark.parametrize(
    "lines",
    [["-depth = 5;", "", "+depth = 6;"], [" if (a) {", "-  b();", "+  c();", " }"], [" tags:", "-- old", " - new"]],
)
def test_a_diff_has_its_signs(style, lines):
    assert convert(highlight(style, lines)) == "\n".join(["```js", *lines, "```"])


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        ("a\n<del>b\nc</del>\n<ins>d &lt; e</ins>\n", " a\n-b\n-c\n+d < e"),
        ("<span class=deleted>-a\n</span><span class=inserted>+b\n</span> c", "-a\n+b\n c"),
        ("let a = <ins>5</ins>;\nb", "let a = 5;\nb"),
    ],
    ids=["elements", "printed signs", "part of a line"],
)
def test_only_whole_lines_without_a_sign_get_one(code, expected):
    assert convert(f"<pre>{code}</pre>") == f"```\n{expected}\n```"


@pytest.mark.parametrize(
    ("language", "code", "expected"),
    [
        ("git", "<span class='token deleted'>-old</span>\n same", "-old\n same"),
        ("text", "<span class=del>-old</span>\n<span class=add>+new</span>\n - same", "-old\n+new\n - same"),
        ("diff", "<i class=deleted>&lt; old</i>\n---\n<i class=inserted>&gt; new</i>", "< old\n---\n> new"),
        ("html", "<del>&lt;br></del>\ntext", "-<br>\n text"),
        ("yaml", "tags:\n<del>  - old</del>", " tags:\n-  - old"),
    ],
)
def test_a_diff_has_each_sign_once(language, code, expected):
    assert convert(f"<pre><code class=language-{language}>{code}</code></pre>") == f"```{language}\n{expected}\n```"


@pytest.mark.parametrize("block", ["<h2>Tea</h2><p>It is hot.{}</p>", "<table><tr><th>Tea<tr><td>{}</table>"])
def test_a_link_for_screen_readers_is_kept_away_from_headings(block):
    link = "<a href=#note><span class=sr-only>Supported</span></a>"

    assert f"[Supported]({URL}#note)" in convert(block.format(link))


@pytest.mark.parametrize(
    ("tags", "language"),
    [
        ("<pre><code data-lang=c++>", "c++"),
        ("<pre data-language=plaintext><code>", ""),
        ("<pre data-language='a`b c'><code>", ""),
        ("<pre data-language=Shell><code class=language-sh>", "sh"),
    ],
)
def test_an_attribute_may_name_the_language(tags, language):
    assert convert(f"{tags}a</code></pre>") == f"```{language}\na\n```"


@pytest.mark.parametrize("icon", ["<span aria-hidden=true><svg><path d=M0></path></svg></span>", "#"])
def test_a_heading_loses_the_link_to_itself(icon):
    link = f"<a href=#set-up>{icon}<span class=sr-only>Section titled “Set up”</span></a>"
    other = "<a href=#set-up>Read more<span class=sr-only> about it</span></a>"

    markdown = convert(f"<div><h2 id=set-up>Set up</h2>{link}</div><p>Install it. {other}</p>")

    assert markdown == f"## Set up\n\nInstall it. [Read more about it]({URL}#set-up)"
