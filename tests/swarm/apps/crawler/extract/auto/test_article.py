"""Articles: their fields, and the pages that are not articles."""

import json

import pytest

from swarm.apps.crawler.extract.auto.article import find_articles
from swarm.apps.crawler.extract.auto.dates import find_dates
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.page_data import PageData

URL = "https://tea.example/blog/brewing-green-tea"
TITLE = "Brewing green tea"
FIRST = "Green tea turns bitter in boiling water, so let the kettle cool for five minutes before you pour it."
SECOND = "Steep the leaves for two minutes, and empty the pot completely, or the second infusion will be ruined."
TEXT = f"<p>{FIRST}</p><p>{SECOND}</p>"
DATED = '<p class="meta">March 5, 2024</p>'
OPEN_GRAPH = '<meta property="og:type" content="article">'


def make_page(byline=DATED, *, text=TEXT, head=OPEN_GRAPH, heading=TITLE, after="", body="", lang="en-US"):
    return f"""<html lang="{lang}"><head><title>{TITLE} | Tea Notes</title>{head}</head><body class="{body}">
        <header><h1><a href="/">Tea Notes</a></h1><nav><a href="/about">About</a></nav></header>
        <main><article class="h-entry"><h1>{heading}</h1>{byline}<div>{text}</div></article>{after}</main>
        <footer>Copyright 1 January 2020, Tea Notes. All of the rights in the world are reserved.</footer>"""


def jsonld(*nodes):
    return f'<script type="application/ld+json">{json.dumps({"@graph": nodes})}</script>'


def find(html, url=URL):
    page = HtmlPage(html)
    before = page.elements("html")[0].html
    rows = find_articles(page, PageData(page, html, url))
    assert page.elements("html")[0].html == before
    return rows


def read(column, *args, url=URL, **kwargs):
    (row,) = find(make_page(*args, **kwargs), url)
    return row.values[column]


@pytest.mark.parametrize("kind", ["NewsArticle", "WebPage"])
@pytest.mark.parametrize(
    ("is_free", "may_be_partial"),
    [(False, True), ("False", True), ("https://schema.org/False", True), (True, False), ("True", False), (None, False)],
)
def test_text_behind_a_paywall_is_reported_as_guessed(kind, is_free, may_be_partial):
    markup = jsonld({"@type": kind, "headline": TITLE, "isAccessibleForFree": is_free})
    (row,) = find(make_page(text=f"<p>{FIRST}</p><p>{SECOND}…</p>", head=OPEN_GRAPH + markup))
    assert row.values["text"] == f"{FIRST}\n\n{SECOND}…"
    assert ("text" in row.guessed) == may_be_partial


def test_columns_from_the_layout_are_reported_as_guessed():
    (row,) = find(make_page("<p>By Ada Leaf | 5 March 2024</p>"))
    assert row.values == {"title": TITLE, "author": "Ada Leaf", "date": "2024-03-05", "text": f"{FIRST}\n\n{SECOND}"}
    assert row.guessed == ("author", "date")


def test_columns_from_markup_are_not_guessed():
    head = jsonld(
        {"@type": "BlogPosting", "datePublished": "2024-03-05T23:30-08:00", "author": [{"@id": "#a"}, "Bo Stem"]},
        {"@type": "Person", "@id": "#a", "name": "Ada Leaf"},
    )
    (row,) = find(make_page("", head=head, text=f'<div itemprop="articleBody">{TEXT}</div>'))
    assert (row.values["author"], row.values["date"], row.guessed) == ("Ada Leaf, Bo Stem", "2024-03-05", ())


def test_markup_of_other_works_is_ignored():
    head = jsonld(
        {"@type": "NewsArticle", "headline": "Black tea", "datePublished": "2019-01-01", "author": "Cy Root"},
        {"@type": "Book", "name": "The Book of Tea", "datePublished": "1906-05-01"},
        {"@type": "NewsArticle", "headline": TITLE},
    )
    (row,) = find(make_page(head=head))
    assert (row.values["author"], row.values["date"]) == (None, "2024-03-05")


def test_short_dated_post_needs_no_metadata():
    html = f"<title>Tea</title><article><h1>Tea</h1>{DATED}<p>{FIRST}</p></article>"
    assert [row.values["text"] for row in find(html, "https://tea.example/tea.html")] == [FIRST]


def test_title_without_a_heading_loses_the_site_name():
    assert read("title", heading="") == TITLE


@pytest.mark.parametrize(
    ("byline", "author"),
    [
        ("<p>Written by Ada Leaf, Senior Editor</p>", "Ada Leaf"),
        ("<p>Posted by Ada Leaf on 5 March 2024</p>", "Ada Leaf"),
        ("<p>By Ada Leaf, Cy Root and Bo Stem</p>", "Ada Leaf, Cy Root, Bo Stem"),
        ("<div>By</div><div>Ada Leaf</div>", "Ada Leaf"),
        ('<p><a rel="author" href="/ada">ada</a> 3 min read</p>', "ada"),
        ('<p class="author">Ann Lee &lt;<a href="mailto:ann@blog.example">ann@blog.example</a>&gt;</p>', "Ann Lee"),
        ("<p>By the way, this is not a byline</p>", None),
        ("<p>Step-by-step</p><p>Author information</p>", None),
        ("<p>Von Ada Leaf</p>", "Ada Leaf"),
        ("<p>Photo by Ada Leaf</p>", None),
        ('<div class="comment"><span class="author">Ada Leaf</span></div>', None),
    ],
)
def test_author_is_read_from_the_byline(byline, author):
    assert read("author", byline + DATED) == author


def test_byline_overrides_a_different_declared_author():
    head = f'{OPEN_GRAPH}<meta name="author" content="Tea Notes">'
    assert read("author", "<p>By Ada Leaf</p>", head=head) == "Ada Leaf"


def test_profile_url_is_not_an_author():
    assert read("author", head=f'{OPEN_GRAPH}<meta property="article:author" content="https://a.example/ada">') is None


@pytest.mark.parametrize(
    ("byline", "date"),
    [
        ('<time datetime="2024-03-05T10:00Z">yesterday</time>', "2024-03-05"),
        ("<p>Updated June 1, 2024. Published March 5, 2024</p>", "2024-03-05"),
        ("<p>Last modified</p><p>June 1, 2024</p><p>March 5, 2024</p>", "2024-03-05"),
        ('<span class="time-ago" title="2024-03-05T10:00Z">2 days ago</span>', "2024-03-05"),
        ("<p>Tea</p>" * 15 + DATED, "2024-03-05"),
        ("<p>The first ship with a cargo of tea reached the harbour on 5 March 1810.</p>", None),
        ("<p>03/05/2024</p>", None),
        ("<p>March 2024</p>", None),
        ("<p>2 days ago</p>", None),
        ('<ul class="recent-posts"><li>June 1, 2024</li></ul>', None),
    ],
)
def test_date_is_the_publication_date_or_none(byline, date):
    assert read("date", byline) == date


def test_date_of_an_update_is_a_guess_if_there_is_no_other():
    (row,) = find(make_page("<p>Updated June 1, 2024</p>"))
    assert row.values["date"] == "2024-06-01"
    assert "date" in row.guessed


@pytest.mark.parametrize(
    ("byline", "path", "date"),
    [
        ("<time>January 9, 2023</time>", "", "2023-01-09"),
        ("<time>Updated July 7, 2024</time>", "", "2024-03-05"),
        ("<time>June 1, 2024</time>", "", "2024-03-05"),  # the declared modification date
        ("<time>March 4, 2024</time>", "", "2024-03-05"),  # another time zone
        ("<time>March 4, 2024</time>", "/2024/03/04", "2024-03-04"),
        ("<p>Next tasting: July 7, 2024</p>", "", "2024-03-05"),
    ],
)
def test_only_a_clear_byline_overrides_the_declared_date(byline, path, date):
    head = jsonld({"@type": "BlogPosting", "datePublished": "2024-03-05T02:00Z", "dateModified": "2024-06-01"})
    (row,) = find(make_page(byline, head=head), f"https://tea.example{path}/brewing")
    assert (row.values["date"], "date" in row.guessed) == (date, date != "2024-03-05")


@pytest.mark.parametrize(("name", "date"), [("meta", "2024-03-05"), ("comment", None), ("related", None)])
def test_date_after_the_text_must_belong_to_the_article(name, date):
    assert read("date", "", text=TEXT * 5, after=f'<div class="{name}"><time>5 March 2024</time></div>') == date


def test_date_comes_from_the_url_if_the_page_has_none():
    assert read("date", "", url="https://tea.example/2024/03/05/brewing/") == "2024-03-05"


@pytest.mark.parametrize(
    ("text", "language", "dates"),
    [
        ("Tue, 05 Mar 2024 10:00:00 GMT", "", ["2024-03-05"]),
        ("Sept. 3rd, 2024", "", ["2024-09-03"]),
        ("5. März 2024", "", ["2024-03-05"]),
        ("5 de marzo de 2024", "", ["2024-03-05"]),
        ("2024年3月5日", "", ["2024-03-05"]),
        ("2024 Mar 5", "", ["2024-03-05"]),
        ("13/05/2024 and 05/14/2024", "", ["2024-05-13", "2024-05-14"]),
        ("05.03.2024", "de-AT", ["2024-03-05"]),
        ("05/03/2024", "en-GB", ["2024-03-05"]),
        ("05/03/2024", "en-US", []),
        ("2024-02-30, 0001-01-01, 1970-01-01T00:00:00Z, version 1.2.3.2024, Room 5, 2024", "de", []),
    ],
)
def test_dates_are_read_only_if_complete_and_unambiguous(text, language, dates):
    assert [date for date, _ in find_dates(text, language)] == dates


def test_text_keeps_headings_lists_and_code_but_not_boilerplate():
    text = f"""<p>{FIRST}</p><div class="share">Share this post with everybody that you know</div>
        <h2>Steps</h2><ul><li>Warm the <b>pot</b></li></ul><pre>brew(\n    tea)</pre><script>track()</script>
        <p><a href="/black">Read our guide to black tea</a></p><p hidden>Hidden</p><p>{SECOND}</p>"""
    comments = f'<section id="comments"><div class="comment"><p>{"Thank you for this. " * 40}</p></div></section>'
    assert read("text", text=text, after=comments) == f"{FIRST}\n\nSteps\n\nWarm the pot\n\nbrew(\n    tea)\n\n{SECOND}"


def test_deeply_nested_text_is_read():
    assert read("text", text="<div>" * 1500 + TEXT) == f"{FIRST}\n\n{SECOND}"


@pytest.mark.parametrize("link", [URL, f"{URL}/", "#top", "https://other.example/tea", "http://["])
def test_headline_may_link_to_its_own_page_or_another_site(link):
    assert read("title", heading=f'<a href="{link}">{TITLE}</a>') == TITLE


@pytest.mark.parametrize("path", ["/?p=12", "/index.php?p=12", "/#/posts/brewing", "/category/tea/brewing"])
def test_post_may_have_an_unusual_url(path):
    assert read("title", url=f"https://tea.example{path}") == TITLE


@pytest.mark.parametrize(
    "path", ["", "/?s=tea", "/index2.html", "/tag/green/", "/author/ada.html", "/blog/", "/blog/page/2/", "/2024/03/"]
)
def test_archive_url_gives_no_row(path):
    assert find(make_page(), f"https://tea.example{path}") == []


@pytest.mark.parametrize(
    "options",
    [
        {"body": "archive"},
        {"heading": f'<a href="/blog/another-page">{TITLE}</a>'},
        {"head": jsonld({"@type": "CollectionPage"}, {"@type": "BlogPosting"})},
        {"head": jsonld({"@type": "DiscussionForumPosting"})},
        {"text": ""},
    ],
)
def test_page_of_another_type_gives_no_row(options):
    assert find(make_page(**options)) == []


def test_product_gives_no_row():
    assert find(make_page(head=jsonld({"@type": "Product"})), "https://tea.example/sencha") == []


@pytest.mark.parametrize("html", ["", "<frameset></frameset>", make_page("")])
def test_empty_or_short_undated_page_gives_no_row(html):
    assert find(html, "https://tea.example/about") == []


HEADLINE = "A good year for tea"
LEAD = "Growers expect the largest harvest in ten years, and lower prices."
PROSE = " ".join(["Tea growers in the valley report a good harvest after a mild and wet spring."] * 3)
THREE = f"<p>{PROSE}</p>" * 3


def find_news(body, *, heading=HEADLINE, author="Ann Lee", after=""):
    item = {"@type": "NewsArticle", "headline": HEADLINE, "datePublished": "2024-05-01", "author": {"name": author}}
    (row,) = find(
        f"{jsonld(item)}<article><h1>{heading}</h1>{body}</article>{after}", "https://tea.example/news/1.html"
    )
    return row


def read_paragraphs(body, **options):
    return find_news(body, **options).values["text"].split("\n\n")


@pytest.mark.parametrize(
    "insertion",
    [
        """<div class=teaser><h2><a href="/x">Coffee prices rise</a></h2>
        <p>Roasters expect to pay more for beans this winter.</p></div>
        <div class=visually-hidden>Article content</div><div class=image-caption>A picker at work.</div>""",
        "<figure><img src=a.jpg><figcaption>A picker at work in the valley, early in May.</figcaption></figure>",
        '<aside><h2>Related</h2><ul><li><a href="/x">Coffee prices rise</a><li><a href="/y">Cocoa too</a></ul></aside>',
        "<aside class=newsletter><p>Get our best stories every week.</p><form><input name=email></form></aside>",
        f'<div class="raw-content tw-hidden">{PROSE}</div>',
    ],
    ids=["teaser and labels", "figure", "related links", "newsletter", "hidden copy"],
)
def test_insertions_are_not_text(insertion):
    assert read_paragraphs(f"<div>{THREE}{insertion}{THREE}</div>") == [PROSE] * 6


@pytest.mark.parametrize(
    ("body", "count"), [(f"<div>{THREE * 2}</div>", 6), (f"<div class=sidebar-grid>{THREE}</div>" * 3, 9)]
)
def test_text_has_the_lead_and_every_section(body, count):
    assert read_paragraphs(f"<p class=lead>{LEAD}</p>{body}") == [LEAD, *[PROSE] * count]


@pytest.mark.parametrize(
    ("markup", "paragraphs"),
    [
        ("<p>Yes.</p><h2>Prices</h2><ul><li>Green<li>Black</ul>", ["Yes.", "Prices", "Green", "Black"]),
        ("<table><tr><th>Tea<th>Price<tr><td>Sencha<td>4</table>", ["Tea", "Price", "Sencha", "4"]),
        ("<p>The kettle sings<br>the leaves unfold</p>", ["The kettle sings", "the leaves unfold"]),
        (f"<blockquote><p>{LEAD}</p></blockquote>", [LEAD]),
        (f"<aside class=topic><p class=topic-title>Limits</p><p>{LEAD}</p></aside>", ["Limits", LEAD]),
        (f"<aside class=sidebar><p class=sidebar-title>Limits</p><p>{LEAD}</p></aside>", ["Limits", LEAD]),
        (f'<div class="admonition note"><p class=admonition-title>Note</p><p>{LEAD}</p></div>', ["Note", LEAD]),
        ("<table><tr><td class=gutter><pre>1<br>2</pre><td><pre>a()<br>b()</pre></table>", ["a()\nb()"]),
        (
            """<div class=language-js><span class=lang>js</span><pre><code>a()\nb()</code></pre>
            <div class=line-numbers-wrapper aria-hidden=true><span>1</span><br><span>2</span></div></div>""",
            ["a()\nb()"],
        ),
    ],
    ids=["short", "table", "verse", "quotation", "topic", "sidebar", "note", "gutter", "line numbers"],
)
def test_structure_within_the_text_is_kept(markup, paragraphs):
    assert read_paragraphs(f"{THREE}{markup}{THREE}") == [*[PROSE] * 3, *paragraphs, *[PROSE] * 3]


@pytest.mark.parametrize(
    ("markup", "paragraphs"),
    [
        ("<h2>Ingredients</h2><ul><li>2 eggs<li>Salt</ul>", ["Ingredients", "2 eggs", "Salt"]),
        ("<table><tr><th>Tea<th>Price<tr><td>Sencha<td>4</table>", ["Tea", "Price", "Sencha", "4"]),
        ("<pre>pip install tea</pre>", ["pip install tea"]),
    ],
)
def test_text_starts_after_the_byline_and_may_end_without_prose(markup, paragraphs):
    assert read_paragraphs(f"<p>By Ann Lee, 1 May 2024</p><p>{PROSE}</p>{markup}") == [PROSE, *paragraphs]


def test_text_may_end_in_an_empty_inline_element():
    assert read_paragraphs(f"<b><p>{PROSE}</p>\ufdd1</b>") == [PROSE]


def test_streamed_part_of_the_text_is_read():
    body = f'<p>{PROSE}</p><!--$?--><template id="B:0"></template><div class=pulse></div><!--/$-->'
    after = f'<div hidden id="S:0"><p>{FIRST}</p></div><script>$RC("B:0","S:0")</script>'
    assert read_paragraphs(body, after=after) == [PROSE, FIRST]


def test_text_is_a_guess_only_if_the_choice_is_close():
    assert find_news(THREE).guessed == ()
    assert find_news("<div class=a>Tea in May</div><div class=b>A mild spring.</div><div>Good news!</div>").guessed == (
        "text",
    )


@pytest.mark.parametrize("author", ["Ann Lee", None])
@pytest.mark.parametrize(
    "markup",
    [
        "<figure><figcaption><span class=image-byline>Photo: Bo Chen</span></figcaption></figure>",
        "<figure><figcaption>By Bo Chen</figcaption></figure>",
        "<p class=byline>Illustration: Bo Chen</p>",
        "<p class=article-author>von</p>",
        "<p class=byline><time>Veröffentlicht am 01.05.24</time></p>",
    ],
)
def test_labels_and_picture_credits_are_not_authors(markup, author):
    assert find_news(markup + THREE, author=author).values["author"] == author


def test_single_word_does_not_override_the_declared_author():
    assert find_news(f"<p class=author>Redaktion</p>{THREE}").values["author"] == "Ann Lee"


@pytest.mark.parametrize(
    ("heading", "title"),
    [
        (f"<span class=kicker>Farming</span>{HEADLINE}", HEADLINE),
        (f"<span>Farming</span><span>: </span><span>{HEADLINE}</span>", HEADLINE),
        ("<em>A good year</em> for tea", HEADLINE),
        (f"Not {HEADLINE}", f"Not {HEADLINE}"),
    ],
)
def test_kicker_is_not_part_of_the_title(heading, title):
    assert find_news(THREE, heading=heading).values["title"] == title


def find_plain(body, path="/tea", head=""):
    return find(f"<html lang=de><title>{HEADLINE}</title>{head}<h1>{HEADLINE}</h1>{body}", f"https://tea.example{path}")


def test_running_text_needs_no_date_or_metadata():
    assert [row.values["text"] for row in find_plain(THREE)] == ["\n\n".join([PROSE] * 3)]


@pytest.mark.parametrize(
    "options",
    [
        {"body": THREE, "path": "/de-at/"},
        {"body": THREE, "path": "/category/green"},
        {"body": THREE, "path": "/products/how-to-brew-it"},
        {"body": THREE, "head": jsonld({"@type": "Product"})},
        {"body": f"{THREE}<form action=/cart><button>Buy</button></form>"},
        {"body": "".join(f"<h2><a href=/{number}>Harvest {number}</a></h2>{THREE}" for number in range(3))},
        {"body": f"<div><h2>Green tea</h2><p>{PROSE}</p></div>" * 3},
    ],
    ids=["translated home page", "category", "product URL", "product", "shop", "teasers", "boxes"],
)
def test_prose_on_another_type_of_page_gives_no_row(options):
    assert find_plain(**options) == []


@pytest.mark.parametrize("age", ["almost 5 years", "a day", "3 days"])
def test_post_with_a_relative_date_has_its_author(age):
    byline = f"<p><span class=author>Added by <a href=/users/7>Ann Lee</a> <a href=/log>{age}</a> ago</span></p>"
    html = f"<title>{HEADLINE} - Farm - Tracker</title><h1>Farm</h1><h2>{HEADLINE}</h2>{byline}<div>{THREE}</div>"
    (row,) = find(html, "https://tea.example/news/3")
    assert row.values == {"title": HEADLINE, "author": "Ann Lee", "date": None, "text": "\n\n".join([PROSE] * 3)}


def test_teaser_that_resembles_the_title_is_not_the_headline():
    after = "<h1><a href=/coffee>A good year for coffee</a></h1>"
    assert find_news(THREE, heading="A good spring", after=after).values["title"] == "A good spring"


@pytest.mark.parametrize("tag", ["h6", "p"])
@pytest.mark.parametrize("wrapper", ["<div>{}</div>", "{}"])
def test_the_byline_and_links_to_neighbours_are_not_text(tag, wrapper):
    byline = f"<{tag} class=post-meta>Posted by: <a href=/by/ann>Ann Lee</a> 2 years ago</{tag}>"
    paragraphs = [f"{FIRST} {SECOND} {FIRST}", f"{SECOND} {FIRST} {FIRST}", f"{SECOND} {SECOND} {FIRST}"]
    pager = "<ul class=pager><li class=previous><a href=/p/1>← A year with the kettle</a></ul>"
    body = wrapper.format(byline + "".join(f"<p>{text}</p>" for text in paragraphs) + pager)

    (row,) = find(f"<title>{TITLE}</title><h1>{TITLE}</h1>{body}")

    assert row.values["text"] == "\n\n".join(paragraphs)
    assert row.values["author"] == "Ann Lee"


@pytest.mark.parametrize("author", ["bob", "Ann Lee"])
def test_a_short_post_may_have_its_age_in_a_byline_that_follows_a_menu(author):
    menu = "".join(f"<li><a href=/shop/{number}>Shelf {number}</a>" for number in range(15))
    byline = f"<h6>Posted by: <a href=/people/1>{author}</a> 2\xa0years, 3\xa0months ago</h6>"
    html = f"<title>{TITLE}</title><h1>{TITLE}</h1><div><ul>{menu}</ul></div><div>{byline}<p>{FIRST}</p></div>"

    (row,) = find(html, f"{URL}-at-home")

    assert row.values == {"title": TITLE, "author": author, "date": None, "text": FIRST}


def test_the_name_of_the_site_is_not_the_title_of_an_untitled_post():
    head = f'<title>Tea Notes</title>{OPEN_GRAPH}<meta property="og:site_name" content="Tea Notes">'

    (row,) = find(f"{head}<h1><a href=/>Tea Notes</a></h1><article class=h-entry>{DATED}{TEXT}</article>")

    assert (row.values["title"], row.values["text"]) == (None, f"{FIRST}\n\n{SECOND}")


def test_an_age_in_a_sentence_does_not_date_a_page():
    html = f"<title>Our story</title><h1>Our story</h1><p>By hand, as it was done 200 years ago.<p>{FIRST * 3}"

    assert find(html, "https://tea.example/how-we-make-tea") == []


def test_a_repetition_of_the_title_does_not_begin_the_text():
    assert read("text", text=f"<p>{TITLE}</p>{TEXT}") == f"{FIRST}\n\n{SECOND}"
