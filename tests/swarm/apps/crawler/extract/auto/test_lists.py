"""List records that are found without selectors."""

from __future__ import annotations

import pytest

from swarm.apps.crawler.extract.auto.lists.find import find_records
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.page_data import PageData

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


def test_a_term_with_its_definitions_is_a_record_whatever_their_classes():
    entries = [f"<dt><a href=/t/{name}>{name}</a><dd>A tea that is sold loose" for name in (*TEAS, "Bancha", "Ceylon")]
    entries[1] = "<dt><a href=/t/Assam>Assam</a><dd class=wide>A malty tea<dd>From India"
    rows = find(f"<h1>Teas</h1><dl>{''.join(entries)}</dl>")

    assert [row.values["title"] for row in rows] == [*TEAS, "Bancha", "Ceylon"]
    assert rows[1].values["text"] == "Assam A malty tea From India"


def test_a_date_in_a_heading_counts_only_beside_its_link():
    html = "".join(f"<h3>2022-12-10 - <a href=/t/{name}>{name} of 2021-01-31</a></h3>{PROSE}" for name in TEAS)

    assert [row.values["date"] for row in find(html)] == ["2022-12-10"] * len(TEAS)
    assert [row.values["date"] for row in find(html.replace("2022-12-10 - ", ""))] == [None] * len(TEAS)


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
        ("<p>Caddy no. 4, blue. $13.95</p>", 13.95),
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


SUMMARY = "Tea growers in the valley report a good harvest after a mild and wet spring. " * 5
ISSUE = (
    "<div class=item><div class=item-title><a href=/issues/{0}>Kettle {0} is broken</a>{1}</div><div>{2}</div></div>"
)
MONTHS = "".join(f"<li><a href=/{2000 + number}/05>May {2000 + number}</a>" for number in range(24))
POST = f"<article><h2><a href=/p/1>Post</a></h2><p>{SUMMARY}</p></article>"


def read_values(html, *columns, url="https://shop.example/"):
    page = HtmlPage(html)
    rows = find_records(page, PageData(page, html, url))
    return [tuple(row.values[column] for column in columns) for row in rows]


@pytest.mark.parametrize(
    ("outer", "record", "title", "path", "text"),
    [
        pytest.param(
            "{}",
            "<div class=permit><b>Permit {0}</b><p>Mill Lane {0}, granted 2024-05-01</p></div>",
            "Permit {0}",
            None,
            "Permit {0} Mill Lane {0}, granted 2024-05-01",
            id="no link",
        ),
        pytest.param(
            "<table>{}</table>",
            "<tr><td>P-{0}<td>Mill Lane {0}<td><a href=/{0}.pdf>PDF</a>",
            "P-{0}",
            "/{0}.pdf",
            "P-{0} Mill Lane {0} PDF",
            id="button",
        ),
        pytest.param(
            "{}<div>Town hall</div>",
            f"<h3><a href=/n/{{0}}>Notice {{0}}</a></h3><p>{SUMMARY}</p>",
            "Notice {0}",
            "/n/{0}",
            f"Notice {{0}} {SUMMARY.strip()}",
            id="heading and paragraph",
        ),
        pytest.param(
            "<dl>{}</dl>",
            "<dt><a href=/n/{0}>Notice {0}</a><dd>The bridge is closed on day {0}",
            "Notice {0}",
            "/n/{0}",
            "Notice {0} The bridge is closed on day {0}",
            id="description list",
        ),
        pytest.param(
            "{}",
            "<div class=permit><b>P-{0}</b> <a href=/s/{0}>Summary</a><br>"
            "<a href=/p/{0}>New roof at Mill Lane {0}</a></div>",
            "New roof at Mill Lane {0}",
            "/p/{0}",
            "P-{0} Summary New roof at Mill Lane {0}",
            id="two links",
        ),
        pytest.param(
            "{}",
            ISSUE.format("{0}", " <span><a href=?label=1>bug</a></span>", "opened by Ann"),
            "Kettle {0} is broken",
            "/issues/{0}",
            "Kettle {0} is broken bug opened by Ann",
            id="label",
        ),
        pytest.param(
            "{}",
            ISSUE.format("{0}", "", "opened by <a href=/by/{0}>Ann</a>"),
            "Kettle {0} is broken",
            "/issues/{0}",
            "Kettle {0} is broken opened by Ann",
            id="author",
        ),
        pytest.param(
            "<table>{}</table>",
            "<tr><td>2024-01-12<td><a class=list href=/by/{0}>Ann Lee</a>"
            "<td><a class='list subject' href=/c/{0}>Add kettle {0}</a>",
            "Add kettle {0}",
            "/c/{0}",
            "2024-01-12 Ann Lee Add kettle {0}",
            id="table without header",
        ),
        pytest.param(
            "{}",
            "<article><h2><a href=/growers-{0}>growers-{0}</a> / <a href=/growers-{0}/t>t</a></h2>A timer</article>",
            "growers-{0} / t",
            "/growers-{0}/t",
            "growers-{0} / t A timer",
            id="owner and project",
        ),
        pytest.param(
            "{}",
            "<div class=job><h2>Picker {0}</h2>From 2024-05-01 <a href=/apply>Apply</a></div>",
            "Picker {0}",
            None,
            "Picker {0} From 2024-05-01 Apply",
            id="shared link",
        ),
    ],
)
def test_plain_record_is_whole_and_has_its_own_link(outer, record, title, path, text):
    numbers = range(1, 11)
    html = "<h1>Notices</h1>" + outer.format("".join(map(record.format, numbers)))
    assert read_values(html, "title", "url", "text") == [
        (title.format(number), path and f"https://shop.example{path.format(number)}", text.format(number))
        for number in numbers
    ]


def test_label_that_few_records_have_is_not_their_link():
    html = "".join(
        ISSUE.format(number, f"<a href=?label={number}>needs more information {number}</a>" * (number < 2), "by Ann")
        for number in range(10)
    )
    assert titles_of(html) == [f"Kettle {number} is broken" for number in range(10)]


def test_cells_of_a_grid_are_records():
    cell = "{0}<td><a href=/p/{1}>Tea {1}</a><br>$4.50"
    html = "".join(cell.format("" if number % 3 else "<tr>", number) for number in range(12))
    assert titles_of(f"<table>{html}</table>") == [f"Tea {number}" for number in range(12)]


def test_records_with_alternating_classes_are_one_list():
    row = "<div class={0}><a href=/n/{1}>Notice {1}</a> <i>2024-05-01</i></div>"
    html = "".join(row.format(("even", "odd")[number % 2], number) for number in range(10))
    assert read_values(html, "text") == [(f"Notice {number} 2024-05-01",) for number in range(10)]


@pytest.mark.parametrize(
    ("content", "path", "titles"),
    [
        (POST, "", ["Post"]),
        (
            "<p>Page 4 of the posts in our archive</p><div><a class=title href=/p/1>Post</a> by Ann</div>",
            "?page=4",
            ["Post"],
        ),
        (POST + POST.replace("p/1>Post", "p/2>Other"), "page/4/", ["Post", "Other"]),
        (POST, "p/1", []),
        (f"{PROSE * 9}<h2><a href=/p/2>Next post</a></h2>", "p/1", []),
        ("<p>No more posts.</p>", "page/5/", []),
    ],
    ids=["one post", "page number", "two posts", "permalink", "teaser", "empty"],
)
def test_last_page_gives_its_records_and_not_the_sidebar(content, path, titles):
    html = f"<header><h1>Blog</h1></header>{content}<aside><ul>{MONTHS}</ul></aside>"
    assert read_values(html, "title", url=f"https://shop.example/{path}") == [(title,) for title in titles]


@pytest.mark.parametrize("hidden", ["class='tea hidden'", "class='d-none tea'", "class=tea hidden"])
def test_records_behind_a_show_more_button_are_kept_but_hidden_copies_are_not(hidden):
    def item(number, attributes):
        return f"<li {attributes}><h3><a href=/teas/{number}>Green tea {number}</a></h3><span>$4.50</span>"

    items = [item(number, "class=tea" if number < 4 else hidden) for number in (0, 1, 2, 3, 4, 5, 5)]
    rows = read_values(f"<h1>Teas</h1><ul>{''.join(items)}</ul>", "title")
    assert rows == [(f"Green tea {number}",) for number in range(6)]


@pytest.mark.parametrize(
    "html",
    [
        "<div hidden>" * 500 + f"<main>{cards()}</main><div hidden>{cards(['Mug', 'Pot'])}</div>",
        "<header>" * 500 + cards(),
        "<footer>" * 500 + f"<main>{cards()}</main><footer><ul>{LINKS}</ul></footer>",
    ],
    ids=["hidden", "headers", "footers"],
)
def test_list_inside_nested_hidden_elements_or_footers_is_found(html):
    assert titles_of(html) == TEAS


def test_text_that_all_records_share_is_not_a_title():
    row = '<tr><td><a href="/show/{0}">Show</a> <a href="/edit/{0}">Edit</a><td>{0}<td>$4.50<td>2024-03-01'
    assert titles_of(f"<h1>Teas</h1><table>{''.join(map(row.format, TEAS))}</table>") == TEAS


@pytest.mark.parametrize(
    "buttons",
    [
        "<td><a href=/show/{0}>Show</a><td><a href=/files/{0}>Download</a>",
        "<td><a href=/files/{0}>Download PDF</a><td><a href=/show/{0}>View</a>",
        "<td><a href=/edit/{0}>Edit</a> <a href=/delete/{0}>Delete</a> <a href=/show/{0}>Open</a>",
        "<td><a href=/show/{0}>Show</a> <a href=/history/{0}>Show its history</a>",
    ],
)
def test_url_is_that_of_the_button_that_opens_the_record(buttons):
    row = f"<tr><td>{{0}}<td>$4.50<td>2024-03-01{buttons}"
    rows = read_values(f"<h1>Teas</h1><table>{''.join(map(row.format, TEAS))}</table>", "title", "url")
    assert rows == [(name, f"https://shop.example/show/{name}") for name in TEAS]


@pytest.mark.parametrize(("kind", "count"), [("website", 12), ("product", 0), ("article", 0)])
def test_directory_below_an_introduction_is_a_list_unless_the_page_is_one_item(kind, count):
    tiles = "".join(f"<div class=tile><a href=/c/{number}>Region {number}</a></div>" for number in range(12))
    html = f"<meta property=og:type content={kind}><h1>Tea by region</h1>{PROSE * 5}<div>{tiles}</div>{PROSE * 3}"
    assert titles_of(html) == [f"Region {number}" for number in range(count)]


@pytest.mark.parametrize(
    ("details", "text"),
    [
        ("<b>4</b> <b>€</b>", "4 €"),
        ("<b>$</b><b>4</b>", "$4"),
        ("loose<br>leaf", "loose leaf"),
        ("loose<i class=icon></i>leaf", "loose leaf"),
        ("loose&nbsp;<b>\n leaf </b>&nbsp;", "loose leaf"),
        ("<b>$19</b><sup><i>99</i></sup>", "$19.99"),
        ("lo<span hidden>x</span>ose", "loose"),
    ],
)
def test_text_is_spaced_as_it_is_displayed(details, text):
    assert find(cards(details=details))[0].values["text"] == f"Sencha {text}"
