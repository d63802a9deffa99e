"""Every reader has the same idea of struck-out text, and none joins it to its replacement."""

import pytest

from swarm.apps.crawler.extract.parse import extract

STRUCK = [
    "<del>{}</del>",
    "<s>{}</s>",
    "<strike>{}</strike>",
    '<span style="text-decoration: line-through">{}</span>',
    '<span style="color:red;TEXT-DECORATION-LINE:underline line-through">{}</span>',
    '<span class="small line-through">{}</span>',
    '<span class="text-decoration-line-through">{}</span>',
]
PROSE = "Tea is shipped from our store on the next working day, and it arrives within a week in most countries. "
HEADLINE = "<title>Terms of sale</title><article><h1>Terms of sale</h1><time>2026-03-01</time>"


def read_rows(html, each=None, **fields):
    return extract(html.encode(), "utf-8", fields, base_url="https://shop.example/terms-of-sale", each=each)


def read(html, field):
    return read_rows(html, value=field)[0]["value"]


@pytest.mark.parametrize("struck", STRUCK)
def test_values_omit_struck_text(struck):
    table = (
        f"<table><tr><th>Tea<th>Stock<tr><td>Green<td>{struck.format(40)}<ins>30</ins><tr><td>Red<td>{struck.format(5)}"
    )

    assert [row["Stock"] for row in read_rows(table, "auto:table")] == ["30", "5"]
    assert read(table, "td + td text: all:") == ["30", "5"]
    assert read(table, "td + td number: all:") == [30, 5]


@pytest.mark.parametrize("struck", STRUCK)
def test_prose_omits_or_marks_struck_text(struck):
    terms = f"<p id=terms>It is {struck.format('not ')}refundable within {struck.format(14)}30 days.</p>"
    page = f"{HEADLINE}{f'<p>{PROSE * 2}</p>' * 4}{terms}<p>{PROSE * 2}"

    assert read(page, "#terms text:") == "It is refundable within 30 days."
    assert "It is refundable within 30 days." in read_rows(page, "auto:article")[0]["text"]
    assert read(page, "#terms markdown:") == "It is ~~not~~ refundable within ~~14~~30 days."


@pytest.mark.parametrize("struck", STRUCK)
def test_lists_omit_struck_text_but_keep_struck_records(struck):
    items = [f"<a href=/p/{n}>Green tea {n}</a> <b>{struck.format('$40')}$3{n}</b>" for n in range(4)]
    items.append(struck.format("<a href=/p/4>Green tea 4</a> <b>$34</b>"))

    rows = read_rows("<main><ul>" + "".join(f"<li>{item}" for item in items), "auto:list")

    assert [row["text"] for row in rows] == [f"Green tea {n} $3{n}" for n in range(5)]
    assert [row["price"] for row in rows[:4]] == [30, 31, 32, 33]


@pytest.mark.parametrize(
    ("html", "field", "text"),
    [
        ("<p><del>40</del> 30", "del text:", "40"),
        ("<p><del>40</del> €", "p text:", "40 €"),
        ('<p><a class="hover:line-through">Red</a> tea', "p text:", "Red tea"),
        ('<p><a style="--done: line-through">Red</a> tea', "p text:", "Red tea"),
    ],
)
def test_text_that_nothing_replaces_is_kept(html, field, text):
    assert read(html, field) == text


@pytest.mark.parametrize(
    ("html", "markdown"),
    [
        ("<del><p>One</p><p>Two</p></del>", "~~One~~\n\n~~Two~~"),
        ("<ul><li class=line-through>One <s>more</s><li>Two</ul>", "- ~~One more~~\n- Two"),
        ("<p><a class=line-through href=/a>One</a>", "[~~One~~](https://shop.example/a)"),
        ("<table><tr><th>A<tr class=line-through><td>1</table>", "| A |\n| --- |\n| ~~1~~ |"),
        ("<p><code>x = <s>1</s>2</code>", "`x = 2`"),
        ("<pre>x = <del>1</del><ins>2</ins></pre>", "```\nx = 2\n```"),
    ],
)
def test_markdown_marks_each_struck_block(html, markdown):
    assert read(html, "body markdown:") == markdown
