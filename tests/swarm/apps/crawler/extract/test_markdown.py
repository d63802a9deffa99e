"""Selection of a page's main content, and its conversion to Markdown."""

from __future__ import annotations

import pytest

from swarm.apps.crawler.extract.parse import extract

pytestmark = pytest.mark.filterwarnings("ignore:SOCKS support in urllib3")  # on importing trafilatura

BEFORE = "The leaves are steamed at once, so that they stay green, and rolled until they look like needles. " * 3
AFTER = "Pour the water when it has cooled a little, and wait for one minute before you serve the first cup. " * 3
ARTICLE = "<meta property=og:type content=article><meta property=article:published_time content=2024-05-03>"
on_any_page = pytest.mark.parametrize("head", ["", ARTICLE], ids=["page", "article"])


def convert(page: str, content_type: str = "text/html") -> str:
    fields = {"text": "markdown:"}
    return extract(page.encode(), "utf-8", fields, base_url="http://site/", content_type=content_type)[0]["text"]


@on_any_page
@pytest.mark.parametrize(
    ("html", "markdown"),
    [
        ('<pre><span style="user-select:none">1</span>wait(29)</pre>', "```\nwait(29)\n```"),
        (
            "<table><td><pre><code><span class=lnt>1\n</span></code></pre><td><pre>pour()</pre></table>",
            "```\npour()\n```",
        ),
        ("<dl><dd>Use:<pre>if hot:\n    pour()</pre></dl>", "Use:\n\n```\nif hot:\n    pour()\n```"),
        ("<ul><li>Use:<pre>if hot:\n    pour()</pre></ul>", "- Use:\n\n  ```\n  if hot:\n      pour()\n  ```"),
        ("<pre>pip install <a href=t>tea</a></pre>", "```\npip install tea\n```"),
        ("<pre><code class=language-sh><div>a</div><div>b<br>c</div></code></pre>", "```sh\na\nb\nc\n```"),
        ("<table><td class=linenos><pre>1\n2</pre><td><pre>a\nb</pre></table>", "```\na\nb\n```"),
        ("<p>on <time>3 May</time> then <math><mi>x</mi></math>.</p>", "on 3 May then $x$."),
        (
            "<p>See <a href=pots.html>pots</a>, <a href=c>cups and saucers</a>.</p>",
            "See [pots](http://site/pots.html), [cups and saucers](http://site/c).",
        ),
        ("<aside class=warning><p>Never boil it dry.</p></aside>", "Never boil it dry."),
        (
            "<aside class=topic><p class=topic-title>Limits</p><p>At most ten jobs run at once.</p></aside>",
            "Limits\n\nAt most ten jobs run at once.",
        ),
        ("<aside class=sidebar><p class=sidebar-title>Pots</p><p>Use clay.</p></aside>", "Pots\n\nUse clay."),
        ("<aside><p>See also</p><p><a href=/x>Ten coffees to try</a></p></aside><h2>Pots</h2>", "## Pots"),
        (
            "<div class=language-js><span class=lang>js</span><pre><code>a()\nb()</code></pre>"
            "<div class=line-numbers-wrapper aria-hidden=true><span>1</span><br><span>2</span></div></div>",
            "```js\na()\nb()\n```",
        ),
        (
            '<div class="highlight-python notranslate"><div class=highlight><pre>a()</pre></div></div>',
            "```python\na()\n```",
        ),
        ("<div class=highlight-default><div class=highlight><pre>a()</pre></div></div>", "```\na()\n```"),
        ("<figure><img src=a><figcaption>A pot</figcaption></figure>", "*A pot*"),
        ("<table><tr><td>a<td>b<tr><td>c<td>d</table>", "| a | b |\n| --- | --- |\n| c | d |"),
        ("<table><tr><td><ul><li>Warm the pot<li>Pour</ul></table>", "- Warm the pot\n- Pour"),
        ("<ul><li><p>Pour\n     slowly</ul>", "- Pour slowly"),
        ("<ol start=3><li>Pour</ol>", "3. Pour"),
        ("<h2>Pots<a href=#pots>¶</a></h2>", "## Pots"),
        ("<p>__init__ a_b List&lt;T&gt; 10<sup>3</sup></p>", "\\_\\_init\\_\\_ a_b List\\<T> 10<sup>3</sup>"),
    ],
)
def test_structure_between_paragraphs_is_preserved(head: str, html: str, markdown: str) -> None:
    page = f"<html>{head}<nav><a href=/>Home</a></nav><main><p>{BEFORE}</p>{html}<p>{AFTER}</p></main>"
    assert convert(page) == f"{BEFORE.strip()}\n\n{markdown}\n\n{AFTER.strip()}"


@on_any_page
def test_comments_after_the_content_are_left_out(head: str) -> None:
    assert convert(f"<html>{head}<main><p>{BEFORE}</main><div id=comments><p>{AFTER * 5}</div>") == BEFORE.strip()


@pytest.mark.parametrize("tag", ["main", "div"])
def test_the_posts_of_a_forum_are_content(tag: str) -> None:
    posts = f"<div id=comments><div class=comment><p>{BEFORE}</div><div class=comment><p>{AFTER}</div></div>"
    assert convert(f"<html><{tag}><h1>Tea?</h1>{posts}</{tag}>") == f"# Tea?\n\n{BEFORE.strip()}\n\n{AFTER.strip()}"


def test_a_hidden_copy_of_the_text_is_left_out() -> None:
    page = (
        f'<html><main><div class=markup><p>{BEFORE}</p></div><div class="raw-content tw-hidden">{BEFORE}</div></main>'
    )
    assert convert(page) == BEFORE.strip()


def test_a_table_of_contents_is_content() -> None:
    links = "".join(f"<dt><a href={number}>Chapter {number}</a>" for number in range(100))
    assert (
        convert(f"<html><div><div></div><p>This part is about tea.</p><dl>{links}</dl></div>").count("Chapter") == 100
    )


def test_deeply_nested_content_is_not_lost() -> None:
    assert convert(f"<main>start{'<div>' * 1_500}end").split() == ["start", "end"]


@pytest.mark.parametrize(
    ("body", "content_type", "markdown"),
    [
        ("a <b>\n  c", "text/plain", "a <b>\n  c"),
        ('{"a": 1}', "application/json", None),
        ("", "text/html", None),
        ("<frameset></frameset>", "text/html", None),
    ],
)
def test_responses_without_html_content(body: str, content_type: str, markdown: str | None) -> None:
    assert convert(body, content_type) == markdown


@pytest.mark.parametrize(
    ("tag", "more"), [("div", ""), ("header", f"<p>{BEFORE}</p><p>{AFTER}</p>")], ids=["short", "long"]
)
def test_page_with_one_sentence_has_no_site_header(tag: str, more: str) -> None:
    header = (
        f"<{tag}><h1>Tea wiki</h1><p>Skip to content, create an account or see the recent changes</p>{more}</{tag}>"
    )
    assert convert(f"{header}<main><h1>Pots</h1><p>Use clay.</p></main>") == "# Pots\n\nUse clay."


def test_an_introduction_above_a_long_table_of_contents_is_kept():
    introduction = "This part describes how tea is grown, picked, dried and brewed in the hills. " * 6
    contents = "".join(f'<dt><a href="/{number}">Chapter {number} of the handbook</a></dt>' for number in range(150))
    page = f'<html><body><div><div></div><p>{introduction}</p><div class="toc"><dl>{contents}</dl></div></div></body>'

    assert introduction.strip() in convert(page)


@pytest.mark.parametrize(
    ("below_title", "markdown"),
    [
        ("<h2>NAME</h2><div><p>brew - Make tea</p></div>", "## NAME\n\nbrew - Make tea\n\n"),
        ("<p><a href=/>Home</a> or <a href=/shop>Shop</a></p>", ""),
    ],
)
def test_prose_between_the_title_and_the_content_is_kept(below_title, markdown):
    page = f"<div id=header><h1>brew(1)</h1>{below_title}</div>\n<div id=content><p>{BEFORE}<p>{AFTER}</div>"

    assert convert(page) == f"# brew(1)\n\n{markdown}{BEFORE.strip()}\n\n{AFTER.strip()}"


def test_the_title_is_kept_if_the_name_of_the_site_is_a_headline_too():
    post = f"<article><header><h1>Brewing</h1></header><div itemprop=articleBody><p>{BEFORE}<p>{AFTER}</div></article>"
    head = "<head><meta property=og:type content=article></head>"
    page = f"<html>{head}<body><header><h1><a href=/>Notes</a></h1></header>{post}</body></html>"

    assert convert(page) == f"# Brewing\n\n{BEFORE.strip()}\n\n{AFTER.strip()}"
