"""List records that are found without selectors."""

from __future__ import annotations

import pytest

from swarm.crawler.extract.auto.lists.find import find_records
from swarm.crawler.extract.html_tree import HtmlPage
from swarm.crawler.extract.page_data import PageData

TEAS = ["Sencha", "Assam", "Oolong", "Matcha", "Darjeeling"]
LINKS = "".join(f'<li><a href="/c/{number}">Teas of region number {number}</a>' for number in range(30))
PROSE = "<p>Green tea is steamed or roasted soon after the harvest, so that its leaves do not oxidise.</p>"


def card(name, details="<span>$4.50</span>", image='src="tea.jpg"'):
    link = f'<a href="/tea/{name}">'
    return f'<div class="card">{link}<img {image}></a><h3>{link}{name}</a></h3>{details}</div>'


def cards(names=TEAS, **options):
    return "".join(card(name, **options) for name in names)


def find(html):
    page = HtmlPage(html)
    return find_records(page, PageData(page, html, "https://shop.example/teas/"))


def titles_of(html):
    return [row.values["title"] for row in find(html)]


def test_record_has_typed_columns_and_its_element():
    first, *rest = find(cards(details='<b>1.299,50 €</b> <time datetime="2024-03-01T10:00">Friday</time>'))
    assert first.values == {
        "title": "Sencha",
        "url": "https://shop.example/tea/Sencha",
        "image": "https://shop.example/teas/tea.jpg",
        "price": 1299.5,
        "date": "2024-03-01",
        "text": "Sencha 1.299,50 € Friday",
    }
    assert [row.element.attributes for row in rest] == [{"class": "card"}] * 4


@pytest.mark.parametrize(
    "html",
    [
        f"<nav><ul>{LINKS}</ul></nav><h1>Teas</h1>{cards()}<footer><ul>{LINKS}</ul></footer>",
        f'<h1>Teas</h1><ul class="filters">{LINKS}</ul><div>{cards()}</div>',
        f'<h1>Teas</h1><div>{cards()}</div><div class="related">{cards(["Mug", "Pot", "Tin"])}</div>',
        f"<div hidden>{cards(['Mug', 'Pot'])}</div><div>{cards()}</div>",
        f"<div>{cards(TEAS[:2])}</div><div>{cards(TEAS[2:4])}</div><div>{cards(TEAS[4:])}</div>",
        f"<div>{cards(TEAS[:3])}</div><section><div>{cards(TEAS[3:])}</div></section>",
        f"<h1>Teas</h1>{cards()}{PROSE * 30}",
        f'<div><!--$?--><template id="B:0"></template><!--/$--></div><div hidden id="S:0">{cards()}</div>',
        "<ul>" + "".join(f'<li><a href="{tea}">{tea}</a>: a tea that we import from the grower' for tea in TEAS),
        "<div>" * 3000 + cards(),
    ],
    ids=["menus", "filters", "related", "hidden", "grid", "sections", "text below", "streamed", "plain", "deep"],
)
def test_main_list_is_found_whole(html):
    assert titles_of(html) == TEAS


def test_featured_post_above_the_list_is_its_first_record():
    first, *rest = (f'<article><h2><a href="{tea}">{tea}</a></h2>{PROSE}</article>' for tea in TEAS)
    assert titles_of(f"<aside>{first}</aside><section><div>{''.join(rest)}</div></section>") == TEAS


def test_records_need_no_link():
    rows = find("".join(f"<div><h2>{tea}</h2><p>£3</p></div>" for tea in TEAS))
    assert [(row.values["title"], row.values["url"], row.values["price"]) for row in rows] == [
        (tea, None, 3) for tea in TEAS
    ]


@pytest.mark.parametrize(
    "html",
    [
        "",
        "<frameset></frameset>",
        f"<nav><ul>{LINKS}</ul></nav><h1>Contact</h1>",
        f"<h1>How tea is made</h1>{PROSE * 30}<div>{cards()}</div>",
        "<h1>How tea is made</h1>" + "".join(f"<h2>{tea}</h2>{PROSE}" for tea in TEAS),
        f'<script type="application/ld+json">{{"@type": "Product"}}</script><h1>Mug</h1><div>{cards(TEAS[:4])}</div>',
        f"<h1>Mug</h1><button>Add to cart</button><div>{cards(TEAS[:4])}</div>",
    ],
    ids=["empty", "frames", "menu", "article", "headings", "product markup", "product button"],
)
def test_page_of_another_type_gives_no_rows(html):
    assert find(html) == []


@pytest.mark.parametrize(
    ("details", "price"),
    [
        ("<del><b>$9.00</b></del> <ins>$7.00</ins>", 7),
        ('<p class="old-price">$9.00</p><p>Save $2.00</p><p>$7.00</p>', 7),
        ("<p><i>$</i><b>279</b><i>.99</i></p>", 279.99),
        ("<p>$19<sup>99</sup></p>", 19.99),
        ("<p>$7.00<small>Was $9.00</small></p>", 7),
        ("<p>The growers earn $3 more for each kilogram than they would at the auction.</p>", None),
    ],
)
def test_price_is_the_current_price(details, price):
    assert find(cards(details=details))[0].values["price"] == price


@pytest.mark.parametrize(("text", "date"), [("Added 3 March 2024", "2024-03-03"), ("03/04/2024", None)])
def test_date_is_given_only_if_it_is_unambiguous(text, date):
    assert find(cards(details=f"<p>{text}</p>"))[0].values["date"] == date


@pytest.mark.parametrize(
    ("image", "url"),
    [
        ('src="data:," data-src="/a.jpg"', "https://shop.example/a.jpg"),
        ('srcset="/a.jpg 1x, /b.jpg 2x"', "https://shop.example/a.jpg"),
        ('src="/loading.svg"', None),
        ('src="/star.png" width="16"', None),
    ],
)
def test_image_is_not_a_placeholder_or_an_icon(image, url):
    assert find(cards(image=image))[0].values["image"] == url


def test_text_separates_neighbouring_elements_but_not_parts_of_a_word():
    assert find(cards(details="<i>2024</i><i>50 g</i> <b>lo</b>ose"))[0].values["text"] == "Sencha 2024 50 g loose"


def test_records_of_a_table_with_a_header_are_its_rows():
    row = '<tr><td><a href="/tea/{0}">{0} from the first harvest</a><td><a href="/region/{0}">Region</a><td>Loose'
    html = f"<table><tr><th>Tea<th>Origin<th>Form{''.join(map(row.format, TEAS))}</table>"
    assert [(row.element.tag, row.values["url"]) for row in find(html)] == [
        ("tr", f"https://shop.example/tea/{name}") for name in TEAS
    ]


@pytest.mark.parametrize(("alt", "title"), [("Sencha from Uji", "Sencha from Uji"), ("A teapot", "Sencha …")])
def test_shortened_title_is_completed_from_a_label(alt, title):
    assert titles_of(cards(["Sencha …", *TEAS[1:]], image=f'src="tea.jpg" alt="{alt}"'))[0] == title
