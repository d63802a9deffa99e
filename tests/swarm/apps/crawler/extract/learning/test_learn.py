"""Field expressions learned from example values."""

import pytest

from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.learning.learn import Sample, learn_field
from swarm.apps.crawler.extract.learning.locate import find_matches, parse_example
from swarm.apps.crawler.extract.page_data import PageData

URL = "https://shop.example/p/green-tea"


def parse(html, url=URL):
    page = HtmlPage(html)
    return page, PageData(page, html, url)


@pytest.mark.parametrize(
    ("html", "example", "expression"),
    [
        ("<h1>Green&nbsp;<b>tea</b></h1>", "x=GREEN TEA", "h1 text:"),
        ("<h1>Tom’s tea</h1>", "x=Tom's tea", "h1 text:"),
        ('<p>1</p><p class="price">$12.50</p>', "x=12.50", ".price number:"),
        ('<p>1</p><p class="price">1.299,50&nbsp;€</p>', "x=1299.5", ".price number:"),
        ('<p>1</p><p class="price">$12<sup>50</sup></p>', "x=12.50", ".price number:"),
        ('<p>1</p><p class="price">$12.50</p>', "x=$12.50", ".price text:"),
        ('<p>1</p><p class="zip">01234</p>', "x=01234", ".zip text:"),
        ('<p>1</p><p class="byline">By Ann Lee</p>', "x=Ann Lee", ".byline text: regex:By (.+)"),
        ('<p class="score">4.5 from 12 votes</p>', "x=12", r".score text: regex:from (\d[\d.,]*) number:"),
        ('<img src="/a"><img class="photo" src="../t.jpg">', "x=https://shop.example/t.jpg", ".photo::attr(src)"),
        ('<img src="/a"><img class="photo" src="../t.jpg">', "x=/t.jpg", ".photo::attr(src)"),
        ('<time datetime="2024-05-01">May</time>', "x=2024-05-01", "time::attr(datetime)"),
        ('<p>1</p><p id="p-4711" class="css-1x2y3z mt-4" itemprop="sku">A1</p>', "x=A1", '[itemprop="sku"] text:'),
        ('<p>1</p><p class="Item_code__lSeJh">A1</p>', "x=A1", '[class*="Item_code__"] text:'),
        ('<p>1</p><div class="code"><p class="dcr-1hhimds">A1</p></div>', "x=A1", ".code text:"),
        ('<p>1</p><p class="Item_code__x3Fz9">A1</p>', "x=A1", '[class*="Item_code__"] text:'),
        (
            "<table><tr><th>Weight</th><td>1 kg</td><tr><th>Origin</th><td>Japan</td></table>",
            "x=Japan",
            '//th[normalize-space()="Origin"]/following-sibling::td[1] text:',
        ),
        (
            "<p><b>Weight:</b> 1 kg<br><b>Origin:</b> Japan</p>",
            "x=Japan",
            '//b[normalize-space()="Origin:"]/following-sibling::text()[normalize-space()][1] text:',
        ),
        (
            '<script type="application/ld+json">{"@type": "Product", "offers": {"price": "12.50"}}</script>',
            "x=12.5",
            "jsonld:Product[0].offers.price number:",
        ),
        ('<nav><a class="item">Teas</a></nav><p><a class="group">Teas</a></p>', "x=Teas", ".group text:"),
    ],
)
def test_the_best_expression_for_an_example(html, example, expression):
    name, _, text = example.partition("=")
    assert learn_field(name, [Sample(*parse(html), [parse_example(text)])])[0].expression == expression


def test_a_second_page_rules_out_a_coincidence():
    html = '<h1>{}</h1><p class="brand">{}</p>'
    samples = [Sample(*parse(html.format(*texts)), [texts[1]]) for texts in (("Acme", "Acme"), ("Tea", "Leaf"))]
    best = learn_field("x", samples)[0]
    assert (best.expression, best.hits) == (".brand text:", 2)


@pytest.mark.parametrize("each", ["li", "//li"])
def test_fields_are_learned_inside_rows(each):
    page = parse('<li><b>1</b><i class="qty">2</i><li><i class="qty">3</i><li><i class="qty">4</i>')
    best = learn_field("x", [Sample(*page, [None, 3, 4])], each=each)[0]
    assert (best.expression, best.hits) == (".qty number:", 2)


def test_a_list_value_gives_a_list_field():
    page = parse('<a>Home</a><a class="topic">green</a><a class="topic">loose</a>')
    assert learn_field("x", [Sample(*page, [["green", "loose"]])])[0].expression == ".topic text: all:"


def test_distant_wrappers_of_a_value_are_not_matches():
    page, _ = parse("<div>" * 300 + "<b>Green tea</b>")

    tags = [match.element.tag for match in find_matches(page.elements("html")[0], "Green tea", URL)]

    assert "b" in tags
    assert len(tags) < 100


@pytest.mark.parametrize(("name", "expression"), [("id", "td:nth-of-type(1) number:"), ("size", ".size number:")])
def test_number_on_its_own_is_preferred_unless_the_field_names_another(name, expression):
    rows = "".join(f"<tr><td>{number}<td><a class=size>Tin {size}</a>" for number, size in [(1, 1), (2, 50), (3, 9)])
    best, *_ = learn_field(name, [Sample(*parse(f"<table>{rows}</table>"), [1])], each="tr")
    assert best.expression == expression
