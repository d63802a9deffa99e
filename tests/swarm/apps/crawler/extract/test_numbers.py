"""Numbers in any language: the right value or null."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.apps.crawler.extract.fields import Field, read_field
from swarm.apps.crawler.extract.numbers.context import NumberContext
from swarm.apps.crawler.extract.parse import extract
from swarm.apps.crawler.extract.row_schema import read_schema
from swarm.apps.crawler.extract.values import number_in

URL = "https://shop.example/product/1"


def read_rows(page: str, fields: dict[str, str], each: str | None = None) -> list[dict[str, object]]:
    return extract(page.encode(), "utf-8", fields, base_url=URL, each=each)


def read(markup: str, language: str = "", rest: str = "") -> object:
    return read_rows(f'<html lang="{language}"><main>{markup}</main>{rest}', {"value": "main number:"})[0]["value"]


@pytest.mark.parametrize(
    ("language", "markup", "number"),
    [
        ("ja", "3,980万円", 39_800_000),
        ("ja", "<b>3,980</b>万円", 39_800_000),
        ("ja", "1億2000万円", 120_000_000),
        ("ja", "<b>1</b>億<b>2000</b>万円", 120_000_000),
        ("ja", "1億5千万円", 150_000_000),
        ("ja", "2千500万円", 25_000_000),
        ("zh", "1.2万人", 12_000),
        ("ko", "3만 5천원", 35_000),
        ("ko", "3만 5,000원", 35_000),
        ("ko", "3천5백만원", 35_000_000),
        ("ru", "1,2 млн ₽", 1_200_000),
        ("ru", "2 млн 500 тыс. руб.", 2_500_000),
        ("de", "1,2 Mio. €", 1_200_000),
        ("de", "1,2 Millionen Einwohner", 1_200_000),
        ("hi", "₹45 Lakh", 4_500_000),
        ("hi", "₹1.2 Cr", 12_000_000),
        ("id", "Rp 1,2 jt", 1_200_000),
        ("he", "\u200e-1,234.5", -1234.5),
        ("ar", "\u061c-1,234.5", -1234.5),
        ("ar", "\u061c-١٬٢٣٤٫٥", -1234.5),
        ("ar", "12.500 KWD", 12.5),
        ("en-ZA", "-R5", -5),
        ("id", "Rp 12.500", 12_500),
        ("de", "1.299 €", 1299),
        ("de", "$1.2B", 1_200_000_000),
        ("de", "1,234 reviews", 1234),
        ("de", "¥1,200", 1200),
        ("de", "1,200円", 1200),
        ("da", "1.299,-", 1299),
        ("es", "$20 B&B", 20),
        ("de", "5 m", 5),
        ("de", "30 min", 30),
        ("de", "10 K", 10),
        ("de", "5 km", 5),
        ("de", "1,5 L", 1.5),
        ("de", "$5 T-shirt", 5),
        ("de", "3D printer", 3),
        ("de", "1.2K 35 comments", 1200),
        ("zh-TW", "500 NT$", 500),
        ("ru", "5 м", 5),
        ("ru", "5 билетов", 5),
        ("ru", "в 5 миллионах", None),
        ("de", "3 B", None),
        ("ja", "3-5万円", None),
        ("de", "1 to 2 million", None),
        ("zh", "1万5", None),
        ("zh", "3千克", None),
        ("ko", "5조각", None),
        ("de", "1½", None),
        ("de", "1 1/2 cups", None),
        ("de", "1.234,50-", None),
        ("de", "TOP-10", None),
        ("de", "<del>900 €</del> 1,2 B €", None),
    ],
)
def test_a_clear_text_gives_one_result_with_its_language_a_wrong_one_or_none(language, markup, number):
    assert [read(markup, declared) for declared in (language, "en", "")] == [number] * 3


@pytest.mark.parametrize(
    ("markup", "numbers"),
    [
        ("1,234", {"de": 1.234, "de-CH": 1234, "en": 1234, "": 1234}),
        ("1.234", {"de": 1234, "ja": 1.234, "en": None, "": 1234}),
        ("99.999%", {"en": 99.999, "de": 99_999, "": None}),
        ("1,250 млн", {"ru": 1_250_000, "en": None, "": None}),
        ("12,500 KWD", {"fr": 12.5, "en": 12_500, "": None}),
        ("5 mil", {"es": 5000, "cs": 5_000_000, "en": None, "": None}),
        ("1,2 billion", {"fr": 1.2e12, "en": None, "": None}),
        ("1,2 B", {"tr": 1200, "es": 1.2e12, "en": None, "": None}),
        ("5\xa0mi", {"pt-BR": 5_000_000, "en": 5, "": None}),
        ("5\xa0G$", {"fr-CA": 5e9, "en": None, "": None}),
        ("5m", {"en-GB": None, "en": 5, "": None}),
        ("512B", {"en": None, "": None}),
        ("elfu 5", {"sw": 5000, "": None}),
        ("a $20 bill.", {"en": None}),
    ],
)
def test_the_language_decides_an_ambiguous_text(markup, numbers):
    assert {language: read(markup, language) for language in numbers} == numbers


@pytest.mark.parametrize(
    ("language", "markup", "rest", "number"),
    [
        ("en", "3.141", "Rated 4.5", 3.141),
        ("en", "3.141", "Note 4,5 <script>a = [1.5, 2.5]</script>", None),
        ("en", "20.000 hours", "Rated 4.5", None),
        ("es", "1,299", "4.5 estrellas", None),
        ("en", "$3.499", "$12.50", 3.499),
        ("en", "$3.499", "$12,50", 3499),
        ("en", "$3.499", "Rated 4.5", None),
        ("de", "1,799 €", "12,50 €", 1.799),
        ("es", "$1,299", "$12.50", 1299),
    ],
)
def test_other_numbers_confirm_or_contradict_the_language(language, markup, rest, number):
    assert read(markup, language, rest) == number


def test_a_meta_element_may_declare_the_language():
    assert read_rows('<meta property="og:locale" content="es_MX"><p>5 mil', {"n": "p number:"}) == [{"n": 5000}]


def test_the_nearest_lang_attribute_decides():
    page = "<html lang=en><ul lang=de><li><b>1,234</b><i lang=ja>1,234</i><li lang=en><b>1,234</b></ul><p>1,234"
    fields = {"b": "b number:", "xpath": ".//b number:", "i": "i number:"}

    assert read_rows(page, fields, "li") == [
        {"b": 1.234, "xpath": 1.234, "i": 1234},
        {"b": 1234, "xpath": 1234, "i": None},
    ]
    assert read_rows(page, {"b": "b::text number:", "p": "p number:"}) == [{"b": 1.234, "p": 1234}]


def test_a_step_takes_one_argument():
    assert Field(steps=(str.upper,)).apply_steps("tea") == "TEA"
    assert [step("1.2K") for step in read_field("n", "p number:").steps] == [1200]


def test_a_bare_number_in_data_does_not_follow_the_language():
    page = '<html lang=de><meta content="1,299">'

    assert read_rows(page, {"n": "meta::attr(content) number:"}) == [{"n": 1299}]


def test_only_the_row_with_an_unreadable_number_has_its_text():
    page = "<li><b>18k gold</b><i>1</i><i>3 B</i></li><li><b>sold out</b><i>2</i></li>"

    assert read_rows(page, {"one": "b number:", "all": "i number: all:"}, "li") == [
        {"one": None, "all": [1, None], "_unreadable": {"one": "18k gold", "all": "3 B"}},
        {"one": None, "all": [2]},
    ]


def test_a_closed_schema_allows_the_report():
    row = {"n": None, "_unreadable": {"n": "3 B"}}

    assert read_schema({"properties": {"n": {}}, "additionalProperties": False}).validate(row) == row


PRICES = [("3만 5,000원", 35_000), ("3,980万円", 39_800_000), ("1,2 млн ₽", 1_200_000), ("₹45 Lakh", 4_500_000)]


@pytest.mark.parametrize(("text", "price"), PRICES)
def test_auto_reads_compact_prices(text, price):
    product = f"<h1>Green tea</h1><p class=price>{text}</p><button>Add to cart</button>"
    card = '<li><a href="/p/{0}"><img src="/{0}.jpg"><h2>Green tea number {0}</h2></a><p class=price>{1}</p></li>'
    cards = "<ul>" + "".join(card.format(number, text) for number in range(6))
    table = f"<table><tr><th>Name<th>Price<tr><td>Tea<td>{text}<tr><td>Cake<td>{text}</table>"

    assert [row["price"] for row in read_rows(product, {}, "auto:product")] == [price]
    assert [row["price"] for row in read_rows(cards, {}, "auto:list")] == [price] * 6
    assert [row["n"] for row in read_rows(table, {"n": "auto:Price number:"}, "auto:table")] == [price] * 2


@pytest.mark.parametrize("text", ["$1.299", "1,2 B €"])
def test_auto_reports_an_ambiguous_price_and_takes_no_other_amount(text):
    prices = f"<p class=price>{text}</p><p class=price>$5</p>"
    product = f"<html lang=en><h1>Green tea</h1>{prices}<button>Add to cart</button>"
    card = '<li><a href="/p/{0}"><img src="/{0}.jpg"><h2>Green tea number {0}</h2></a>{1}</li>'
    cards = "<html lang=en><ul>" + "".join(card.format(n, prices if n == 1 else "<p>$7</p>") for n in range(6))

    def read_prices(page, page_type, **fields):
        return [(row["price"], row.get("_unreadable")) for row in read_rows(page, fields, f"auto:{page_type}")]

    assert read_prices(product, "product", price="auto:price") == [(None, {"price": text})]
    assert read_prices(product, "product", price="p + p number:") == [(5, None)]
    assert read_prices(cards, "list") == [(7, None), (None, {"price": text}), *[(7, None)] * 4]


@pytest.mark.parametrize("template", ['{{"id": {}}}', "{{id: {},}}", '{{"id": {}}}\n{{"id": 1}}'])
@pytest.mark.parametrize("digits", ["18446744073709551617123", "-9223372036854775809"])
def test_a_json_integer_beyond_64_bits_keeps_its_digits(template, digits):
    assert read_rows(template.format(digits), {"id": "json:id || [0].id"}) == [{"id": digits}]


@settings(max_examples=40)
@given(
    st.lists(
        st.sampled_from([*"0159.,-– $€万千만mKB½e/", "000", "e999", " mil", " млн", "elfu ", "\xa0"]), max_size=12
    ),
    st.sampled_from(["", "en", "de", "ja", "sw", "x-", "-"]),
)
def test_any_text_gives_a_number_or_null(pieces, language):
    assert isinstance(number_in("".join(pieces), context=NumberContext(lambda: language)), int | float | None)


@pytest.mark.parametrize(
    ("markup", "number"),
    [
        ("$(0.09)", -0.09),
        ("Net loss: $(1,200)", -1200),
        ("$(1.2M)", -1_200_000),
        ("$(<span>0.09</span>)", -0.09),
        ("$(0.09", -0.09),
        ("$ (0.09)", None),
        ("($0.09)", None),
        ("(0,09 €)", None),
        ("(0.09)", None),
        ("(0.09", None),
        ("(1,200)", 1200),
        ("Reviews (12)", 12),
        ("Large ($5.50)", 5.5),
        ("(<b>$3.98</b>/kg)", 3.98),
        ("(-0.09)", -0.09),
        ("$5.50 (12)", 5.5),
    ],
)
def test_loss_in_parentheses_is_never_positive(markup: str, number: float | None) -> None:
    assert read(markup, "en") == number


@pytest.mark.parametrize(
    ("language", "text", "number"),
    [
        ("fi", "3,5E−3", 0.0035),
        ("fi", "−9E−2", -0.09),
        ("uk", "1,2Е4", 12_000),
        ("fa", "۱٫۲×۱۰^۴", 12_000),
        ("en", "5E3", None),
        ("sw-KE", "Ksh M7.8", 7_800_000),
        ("sw-KE", "-Ksh M7.8", -7_800_000),
        ("sw", "Ksh M7.8", None),
        ("kk", "5 м", None),
        ("kk", "250 м. ₸", 250_000),
    ],
)
def test_exponent_or_multiplier_is_not_dropped_or_invented(language: str, text: str, number: float | None) -> None:
    assert read(text, language) == number


@pytest.mark.parametrize(
    "invisible",
    ["<wbr>", "<WBR/>", "<wbr class=a>", "&#8203;", "&shy;", "&#8288;", "&#xfeff;", "&zwj;", "&zwnj;", "&lrm;&#8203;"],
)
@pytest.mark.parametrize(
    ("parts", "number"),
    [
        (["1", "2", "9", "9", ".", "5", "0"], 1299.5),
        (["-", "$", "1", ",", "299"], -1299),
        (["1", "&nbsp;", "299", ",", "50", " ", "€"], 1299.5),
        (["1.2", " ", "million"], 1_200_000),
        (["<b>$19</b>", "<sup>", "99", "</sup>"], 19.99),
        (["12", "<br>", "345"], 12),
    ],
)
def test_an_invisible_character_does_not_end_a_number(parts, invisible, number):
    for index in range(len(parts) + 1):
        assert read("".join([*parts[:index], invisible, *parts[index:]])) == number, index
    assert read(invisible.join(parts)) == number


@pytest.mark.parametrize(
    ("language", "text", "number"),
    [("de", "2 Mil&shy;li&shy;o&shy;nen", 2_000_000), ("fa", "12 هزار&zwnj;تومان", 12_000), ("", "2&#x2063;3", 2)],
)
def test_invisible_characters_may_separate_words_or_numbers(language, text, number):
    assert read(text, language) == number


@pytest.mark.parametrize("text", ["$1<wbr>299.00", "$1&#8203;,299", "$&#8288;1,&shy;299"])
def test_every_reader_ignores_invisible_characters(text):
    product = f"<h1>Green tea</h1><p class=price>{text}</p><button>Add to cart</button>"
    card = '<li><a href="/p/{0}"><img src="/{0}.jpg"><h2>Green tea number {0}</h2></a><p class=price>{1}</p></li>'
    cards = "<ul>" + "".join(card.format(number, text) for number in range(6))
    fields = {"own": "p::text number:", "text": "p text: number:", "xpath": "//p/text() number:"}

    assert read_rows(product, fields) == [dict.fromkeys(fields, 1299)]
    assert [row["price"] for row in read_rows(product, {}, "auto:product")] == [1299]
    assert [row["price"] for row in read_rows(cards, {}, "auto:list")] == [1299] * 6
