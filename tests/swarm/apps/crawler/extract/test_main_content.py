"""What is kept and removed as a page's main content."""

from __future__ import annotations

import re

import pytest

from tests.swarm.apps.crawler.extract.test_markdown import AFTER, ARTICLE, BEFORE, convert

pytestmark = pytest.mark.filterwarnings("ignore:SOCKS support in urllib3")  # on importing trafilatura

UNDATED = "<meta property=og:type content=article>"
on_any_page = pytest.mark.parametrize("head", ["", UNDATED, ARTICLE], ids=["page", "undated", "article"])
PROSE = f"<p>{BEFORE}</p><p>{AFTER}</p>"
NEWSLETTER = "<h2>Newsletter</h2>" + "<p>Get our best recipes and offers in your inbox every Friday morning.</p>" * 4


def read_added_words(page: str) -> str:
    """Return the words of a page's Markdown, other than the two ordinary paragraphs."""
    markdown = re.sub(r"\]\(.*?\)|<br>", " ", convert(page))
    assert BEFORE.strip() in markdown
    assert AFTER.strip() in markdown
    return " ".join(re.findall(r"\w+", markdown.replace(BEFORE.strip(), "").replace(AFTER.strip(), "")))


@on_any_page
@pytest.mark.parametrize(
    ("html", "words"),
    [
        ("<h2><button aria-controls=a>Decaf?</button></h2><div id=a>Yes</div>", "Decaf Yes"),
        ("<div><h2><button aria-controls=a>Decaf?</button></h2><div id=a hidden>Yes</div></div>", "Decaf Yes"),
        ("<div><a href=#a>Decaf</a><br><div id=a class=d-none>Yes, always</div></div>", "Decaf Yes always"),
        ("<div class=q>Decaf?</div><div class=a style=display:none>Yes</div>", "Decaf Yes"),
        ("<details><summary>Decaf?</summary>Yes</details>", "Decaf Yes"),
        (
            "<nav><div role=tablist><button role=tab>Hot</button> <button role=tab>Cold</button></div></nav>"
            "<div role=tabpanel>Boil</div><div role=tabpanel hidden>Chill</div>",
            "Hot Cold Boil Chill",
        ),
        ("<div class='pane active'>Boil</div><div class=pane hidden>Chill</div>", "Boil Chill"),
        ("<div class=card><h3>Pro</h3><div class=card-footer>€19 a month</div></div>", "Pro 19 a month"),
        ("<div><header>Pro</header><footer>€19 a month</footer></div>", "Pro 19 a month"),
        ("<ul class=menu><li class=menu-item>Miso soup</ul>", "Miso soup"),
        ("<div class=elementor-widget><div class=elementor-widget-container>Open daily</div></div>", "Open daily"),
        ("<dl class=product-meta><dt>Origin<dd>Uji</dl>", "Origin Uji"),
        ("<div class='pt-[var(--navbar-height)]'>Open daily</div>", "Open daily"),
        ("<table><tr><th>Size<tr><td><div>3</div><div>400</div></table>", "Size 3 400"),
        ("<nav><a href=/>Home</a></nav><div role=search>Find</div><div role=dialog>Cookies?</div>", ""),
        ("<div hidden>Thank you for your order</div>", ""),
        ("<div><h2>Decaf?</h2><div hidden><input type=checkbox disabled> Yes</div></div>", "Decaf Yes"),
        ("<button aria-controls=f></button><div id=f hidden><form>Password <input></form></div>", ""),
        ("<button>Share this page</button>", ""),
        (f"<button>Share this page</button><div hidden role=dialog>{NEWSLETTER * 3}</div>", ""),
        (f"<button>Share this page</button><div hidden>{NEWSLETTER}<form><input type=email></form></div>", ""),
        (f"<div hidden aria-labelledby=n>{NEWSLETTER}<input><button>Subscribe</button></div>", ""),
        ("<button>Hot</button><div>Boil</div><button>Cold</button><div>Chill</div>", "Hot Boil Cold Chill"),
        ("<table><tr><th><button>Size</button><tr><td>3</table>", "Size 3"),
        ("<div><button>Copy</button><pre>pour</pre></div>", "pour"),
        ("<div><pre>pour</pre><div><button>Wrap</button><button>Copy</button></div></div>", "pour"),
        ("<div><pre>pour</pre><div><button>Decaf?</button><div hidden>Yes</div></div></div>", "pour Decaf Yes"),
        (
            "<button aria-controls=m></button><p id=m hidden><a href=/a>A</a><a href=/b>B</a><a href=/c>C</a></p>",
            "",
        ),
    ],
)
@pytest.mark.parametrize("layout", ["<main><p>{0}</p>{2}<p>{1}</p></main>", "<div><p>{0}</p><p>{1}</p>{2}</div>"])
def test_only_navigation_and_unreachable_elements_are_removed(head: str, layout: str, html: str, words: str) -> None:
    assert read_added_words(f"<html>{head}{layout.format(BEFORE, AFTER, html)}") == words


def test_buttons_in_a_sentence_or_above_a_panel_are_kept() -> None:
    for html in ("<p>Press <button>Brew</button></p>", "<div><button>Press</button></div><div hidden>Brew</div>"):
        assert read_added_words(f"<html><main>{PROSE}{html}</main>") == "Press Brew"


@on_any_page
def test_page_of_closed_questions_is_whole(head: str) -> None:
    items = "".join(
        f"<div><h2><button aria-controls=a{index}>Why {index}?</button></h2><div id=a{index} hidden>{text}</div></div>"
        for index, text in enumerate((BEFORE, AFTER))
    )
    assert read_added_words(f"<html>{head}<main><h1>FAQ</h1>{items}</main>") == "FAQ Why 0 Why 1"


@on_any_page
@pytest.mark.parametrize("layout", ["{}{}", "{}<div>{}</div>", "<div>{}</div>{}"])
def test_sections_after_a_short_main_are_kept(head: str, layout: str) -> None:
    lead = "We have blended tea in the same small workshop for forty years. " * 6
    texts = [
        f"In year {number}, we planted another field and sold its leaves at the market. " * 4 for number in range(6)
    ]
    sections = "".join(f"<section><h2>Part {n}</h2><p>{text}</p></section>" for n, text in enumerate(texts))
    main = f"<main><h1>Our story</h1><p>{lead}</p></main>"
    markdown = convert(f"<html>{head}<body>{layout.format(main, sections)}")
    assert [text for text in (lead, *texts) if text.strip() not in markdown] == []


@on_any_page
def test_text_below_a_main_that_is_only_a_banner_is_kept(head: str) -> None:
    page = f"<html>{head}<div role=main><h1>Tea</h1></div><div>{PROSE}</div>"
    assert read_added_words(page) == "Tea"


def test_article_is_not_replaced_by_a_second_main_of_teasers() -> None:
    teasers = "".join(f"<section><h2><a href=/{number}>Coffee</a></h2></section>" for number in range(5))
    page = f"<html>{ARTICLE}<div role=main>{PROSE}</div><div role=main><h1><a href=/more>More</a></h1>{teasers}</div>"
    assert "Coffee" not in read_added_words(page)


@pytest.mark.parametrize("head", ["", UNDATED])
def test_sections_of_a_page_without_main_are_content(head: str) -> None:
    page = (
        f"<html>{head}<header><a href=/>Home</a> Call us</header><section><h1>Tea</h1></section>"
        f"<section>{PROSE}</section>"
        "<section class=widget><div class=card-footer>From €19 a month <a href=/buy>Buy</a></div></section>"
        "<div><a href=/terms>Terms</a></div><footer>All rights reserved</footer>"
    )
    assert read_added_words(page) == "Tea From 19 a month Buy"


def test_links_and_forms_that_interrupt_an_article_are_left_out() -> None:
    teasers = (
        "<div class=share>Share: <a href=/mail>E-mail</a></div><p><a href=/x>Ten coffees to try</a></p>"
        "<form>Subscribe <input name=address></form>"
    )
    byline = "<div class=byline>By our correspondent <a href=/ann>Ann</a></div>"
    page = f"<html>{ARTICLE}<article><h1>Tea</h1>{byline}<p>{BEFORE}</p>{teasers}<p>{AFTER}</p></article>"
    assert read_added_words(page) == "Tea"


@on_any_page
@pytest.mark.parametrize("tag", ["main", "div"])
def test_all_of_several_articles_are_kept(head: str, tag: str) -> None:
    articles = ""
    for post in range(5):
        paragraphs = "".join(f"<p>Part{post}{part} {BEFORE}</p>" for part in range(3 if post == 1 else 2))
        articles += f"<article><h2>Post{post}</h2><div itemprop=articleBody>{paragraphs}</div></article>"
    markdown = convert(f"<html>{head}<{tag}>{articles}</{tag}>")
    assert re.findall(r"Post\d|Part\d\d", markdown) == re.findall(r"Post\d|Part\d\d", articles)


def test_shorter_articles_beside_a_long_one_are_kept() -> None:
    articles = ""
    for post, length in enumerate((6, 3, 3)):
        paragraphs = "".join(f"<p>{BEFORE.replace(' ', f' {post}{part} ')}</p>" for part in range(length))
        articles += f"<article><h2>Post{post}</h2><div class=entry-content>{paragraphs}</div></article>"
    markdown = convert(f"<html>{ARTICLE}<div>{articles}</div>")
    assert re.findall(r"Post\d", markdown) == ["Post0", "Post1", "Post2"]


def test_introduction_above_the_main_element_is_kept() -> None:
    page = f"<header><h1>Sencha</h1><p>A short guide</p></header><main>{PROSE}</main>"
    assert read_added_words(page) == "Sencha A short guide"


def test_repeated_caption_in_an_article_is_kept_once() -> None:
    caption = "Workers pick the first leaves of the year on a terraced hillside above the river at Uji"
    gallery = f"<figure><figcaption>{caption}</figcaption></figure>" * 2
    assert read_added_words(f"<html>{ARTICLE}<article><p>{BEFORE}</p>{gallery}<p>{AFTER}</p></article>") == caption


def test_chapter_keeps_its_title_and_contents() -> None:
    contents = "".join(f"<dt><a href={number}>Section</a>" for number in range(100))
    chapter = f"<div><h2>Brewing</h2><dl>{contents}</dl><div>{PROSE}</div></div>"
    assert read_added_words(f"<html><title>Brewing</title><body>{chapter}") == "Brewing" + " Section" * 100
