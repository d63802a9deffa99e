"""The ``text:`` and ``number:`` filters."""

from __future__ import annotations

import pytest

from swarm.apps.crawler.extract.parse import extract
from swarm.apps.crawler.extract.values import number_in, number_in_html, text_in

PAGE = """<div class=about><h2>Fi<b>ne</b></h2><p>tea &amp; cake</p><script>no</script></div>
<span class=price>1.299,<sup>50</sup> €</span><p class=note>Article number: 12 of 30</p>"""


@pytest.mark.parametrize(
    ("text", "number"),
    [
        ("4,50 €", 4.5),
        ("1.299,00 €", 1299),
        ("$1,299.50", 1299.5),
        ("1 299,50 zł", 1299.5),
        ("1\N{RIGHT SINGLE QUOTATION MARK}299.50 CHF", 1299.5),
        ("12,345,678 people", 12_345_678),
        ("1,234.567", 1234.567),
        ("1.299", 1299),
        ("0.125", 0.125),
        ("-12.5 °C", -12.5),
        ("-$5", -5),
        ("3-5 days", 3),
        ("A-12", 12),
        ("2026-11-03", 2026),
        ("₹1,23,456", 123456),
        ("$.99", 0.99),
        (".75 kg", 0.75),
        ("Rs.499", 499),
        ("No.5", 5),
        ("19€99", 19.99),
        ("35€ 12 left", 35),
        ("$119. 95", 119.95),
        ("24, 50 zł", 24.5),
        ("12, 14, 16", 12),
        ("$5, 10 left", 5),
        ("Tea - $4.50", 4.5),
        ("–5 °C", -5),
        ("-CHF 5", -5),
        ("-R$ 5,00", -5),
        ("$-5", -5),
        ("1.5e-3", 0.0015),
        ("1e999", None),
        ("١٢٣", 123),
        ("１，２８０円", 1280),
        ("1.2K", 1200),
        ("3.5 million", 3500000),
        ("$2m", 2000000),
        ("2m", None),
        ("2 m", 2),
        ("2700K", 2700),
        ("5kg", 5),
        ("Followers: 12K", 12000),
        ("2B views", 2000000000),
        ("4.7k ohm", 4700),
        ("18k gold", None),
        ("1.5M cable", None),
        ("(1,200)", 1200),
        ("3.11.2", None),
        ("Free", 0),
        ("Free shipping", None),
        ("3 for $9.99", 9.99),
        ("20% off $9.99", 20),
        ("Was $20, now $15", 15),
        ("Was $20, save $5", 20),
        ("Was $20, save $5, now $15", 15),
        ("50 - $2.00", 2),
        ("10 - 19,99 €", 10),
        ("12 reviews from $9.99", 12),
        ("500 g (€3.98/kg)", 500),
        ("1299 (incl. $12.50 tax)", 1299),
        ("sold out", None),
        ("9" * 5_000, None),
    ],
)
def test_a_number_is_read_as_users_write_it(text: str, number: float | None) -> None:
    assert number_in(text) == number


def test_explicit_decimal_mark() -> None:
    assert (number_in("3.141", "."), number_in("3.141", ",")) == (3.141, 3141)


def test_line_breaks_become_spaces() -> None:
    assert text_in("<td>a</td><td>b<br>c<i>d</i></td>") == "a b cd"
    assert text_in("a &lt; b") == "a < b"


def test_text_and_number_filters_on_html() -> None:
    fields = {
        "about": ".about text:",
        "price": ".price number:",
        "part": ".about text: regex:tea.*",
        "pattern": ".note::text regex:number: (\\d+)",
        "last": ".note::text regex:of (.*) number:",
        "missing": ".nothing number:",
    }

    assert extract(PAGE.encode(), None, fields, base_url="http://site/") == [
        {
            "about": "Fine tea & cake",
            "price": 1299.5,
            "part": "tea & cake",
            "pattern": "12",
            "last": 30,
            "missing": None,
        }
    ]


def test_text_and_number_filters_on_json() -> None:
    fields = {"about": "json:about text:", "price": "json:price number:,", "count": "json:count number:"}
    body = b'{"about": "<p>a</p><p>b</p>", "price": "1.299 EUR", "count": 3}'

    assert extract(body, None, fields, base_url="http://site/", content_type="application/json") == [
        {"about": "a b", "price": 1299, "count": 3}
    ]


def read(page: str, field: str) -> object:
    return extract(page.encode(), "utf-8", {"value": field}, base_url="http://site/")[0]["value"]


@pytest.mark.parametrize(
    ("markup", "number"),
    [
        ("$19<sup>99</sup>", 19.99),
        ("<span>19</span><span class=cents>99</span> €", 19.99),
        ("$1,249<sup>00</sup>", 1249),
        ("19<sup>€99</sup>", 19.99),
        ("19<i>€</i><sup>99</sup>", 19.99),
        ("<b>19<i>.</i></b>\n<b>99</b>", 19.99),
        ("<span>19</span>\n<span>,99</span>", 19.99),
        ("<span>19</span><br><span>,99</span>", 19.99),
        ("<span>$5.99</span><span>2 left</span>", 5.99),
        ("<b>5€</b><b>12 left</b>", 5),
        ("<b>20</b> € <b>15</b> €", 20),
        ("<b>$20</b> <b>15</b> left", 20),
        ("<b>$20</b> <b>150</b> sold", 20),
        ("<b>$20</b><b>15</b>% off", 20),
        ("<div>4</div><div>120 reviews</div>", 4),
        ("<b>4</b> <b>120</b> reviews", 4),
        ("<b>4</b> <b>$5.99</b>", 4),
        ("<span>5.99</span><span aria-hidden=true>5.99</span>", 5.99),
        ('<span style="display:none">7003</span>12', 12),
        ("12<sup>1</sup>", 12),
        ("12<sup><a href=#n>10</a></sup>", 12),
        ("<del>$20</del> <ins>$15</ins>", 15),
        ("<s>$20</s> -25% <b>$15</b>", 15),
        ("<del>$20</del>", 20),
        ("<span class=old-price>$7.87</span> On sale: <span class=price>$6.30</span>", 6.3),
        ("<span class=originalPrice><i>$</i>20</span> Save $5 <b>$15</b>", 15),
        ("<span class=old-price>$20</span> 3 reviews", 20),
        ("<span class=compare-at><del>$20</del> $15</span>", 15),
        ("<span class='bold has-old-price before:block'>$20</span> $5 a month", 20),
        ("<span class=old>7</span> of 12", 7),
        ("1<span>&nbsp;</span>299 €", 1299),
        ("<i>1</i><i>2</i><i>3</i>", 123),
        ("<i>-</i><i>$</i>5", -5),
        ("<b>1.2</b>K", 1200),
        ("<b>1.5</b> million views", 1500000),
        ("<i>1</i><i>,</i><i>2</i><i>3</i><i>4</i>", 1234),
        ("<b>120</b> <span class=recent>15</span>", 120),
        ("<b>7</b> <span class=text-accent>10</span>", 7),
        ("<b>7</b> <span class=priceCents>10</span>", 7.1),
        ("<del>$20</del> -12.5% <b>$17.50</b>", 17.5),
        ("<del>$20</del> Save $5 <ins>$15</ins>", 15),
        ("<del>$20</del> $5 off <ins>$15</ins>", 15),
        ("<del>4.5%</del> 3.9%", 3.9),
        ("<del>$20</del> Free", 0),
        ("<del>$20</del> sold out, 3 reviews", 20),
        ("<i>Was</i> <b>$20</b> <i>Now</i> <b>$15</b>", 15),
    ],
)
def test_digits_of_neighbouring_elements_do_not_run_together(markup: str, number: float) -> None:
    assert read(f"<table><td>{markup}</table>", "td number:") == number


@pytest.mark.parametrize(
    ("page", "field", "value"),
    [
        ("<del>$20</del> <ins>$15</ins>", "del number:", 20),
        ("<p><b class=old-price>$20</b> $15</p>", ".old-price number:", 20),
        (
            '<script type=application/ld+json>{"@type":"Offer","price":"12.500"}</script>',
            "jsonld:Offer[0].price number:",
            12.5,
        ),
        ('<meta content="12.500">', "meta::attr(content) number:", 12.5),
        ('<meta content="12.500">', "//meta/@content number:", 12.5),
        ('{"a":"1.250"}', "json:a number:", 1.25),
        ('{"a":"1.250"}', "json:a number:,", 1250),
        ('{"a":"1.250 €"}', "json:a number:", 1250),
        ("<h1>List&lt;String&gt; in Java</h1>", "h1 text:", "List<String> in Java"),
        ("<h1>List&lt;String&gt; in Java</h1>", "h1::text text:", "List<String> in Java"),
        ("<h1>List&lt;String&gt; in Java</h1>", "string(//h1) text:", "List<String> in Java"),
        ("<p>&lt;b&gt;a&lt;/b&gt;", "p::text text:", "<b>a</b>"),
        ('{"a":"a<b and c"}', "json:a text:", "a<b and c"),
        ('{"a":"?x=1&copy=2&region=3"}', "json:a text:", "?x=1&copy=2&region=3"),
        ('{"a":"<br>a"}', "json:a text:", "a"),
        ("<rss><item>&lt;b&gt;a&lt;/b&gt;</item></rss>", "item::text text:", "a"),
        ("<p>Tea<svg><title>icon</title></svg><span hidden>x</span></p>", "p text:", "Tea"),
        ("<p>Tea<span hidden>x</span></p>", "span text:", "x"),
        ("<title>Tea</title>", "title text:", "Tea"),
        ("<table><tr><td hidden>1<td>a<td>b</table>", "tr text:", "a b"),
    ],
)
def test_a_value_is_read_according_to_its_source(page: str, field: str, value: object) -> None:
    assert read(page, field) == value


@pytest.mark.parametrize(
    ("markup", "number"),
    [
        ("10<sup>12</sup>", None),
        ("5.97 × 10<sup>24</sup> kg", None),
        ("2<sup>31</sup>", None),
        ("up to 2<sup>8</sup> bytes", None),
        ("10<sup>12</sup> €", 10.12),
        ("$2<sup>31</sup>", 2.31),
        ("4<sup>99</sup>", 4.99),
        ("12<sup>50</sup>", 12.5),
    ],
)
def test_a_power_is_not_read_as_cents(markup, number):
    assert number_in_html(markup) == number


def test_a_discount_gives_way_to_the_price():
    assert number_in_html("Save 20% $40") == 40
