"""``--auto product``."""

import json

import pytest

from swarm.apps.crawler.extract.auto.page_types import PAGE_TYPES
from swarm.apps.crawler.extract.parse import extract

URL = "https://shop.example/green-tea"
FIELDS = {column: f"auto:{column}" for column in PAGE_TYPES["product"].columns}
BUY = "<button>Add to cart</button>"


def find(body, *, head="", url=URL):
    page = f"<html><head><title>Green tea | Shop</title>{head}</head><body>{body}</body></html>"
    return extract(page.encode(), "utf-8", FIELDS, base_url=url, each="auto:product")


def linked(*nodes):
    return f'<script type="application/ld+json">{json.dumps(nodes)}</script>'


def product(name="Green tea", **properties):
    return {"@type": "Product", "name": name, **properties}


def offer(price, availability="InStock", **properties):
    stock = f"https://schema.org/{availability}"
    return {"@type": "Offer", "price": price, "priceCurrency": "EUR", "availability": stock, **properties}


def cards(count):
    card = '<li><a href="/tea/{0}"><img src="{0}.jpg">Tea {0}</a><span class="price">€{0}.00</span>' + BUY
    return f"<ul>{''.join(card.format(number) for number in range(1, count + 1))}</ul>"


@pytest.mark.parametrize(
    "markup",
    [
        linked(product(sku="T-1", brand={"name": "Leaf"}, image=[{"url": "/tea.jpg"}], offers=offer("12.50"))),
        """<div itemscope itemtype="https://schema.org/Product">
        <p itemprop="brand" itemscope itemtype="https://schema.org/Brand"><b itemprop="name">Leaf</b></p>
        <h1 itemprop="name">Green tea</h1><meta itemprop="sku" content="T-1"><img itemprop="image" src="/tea.jpg">
        <p itemprop="offers" itemscope itemtype="https://schema.org/Offer"><b itemprop="price">12,50</b>
        <meta itemprop="priceCurrency" content="eur"><link itemprop="availability" href="https://schema.org/InStock">
        </div>""",
    ],
    ids=["JSON-LD", "microdata"],
)
def test_markup_gives_typed_columns_and_no_guesses(markup):
    assert find(markup) == [
        {
            "name": "Green tea",
            "price": 12.5,
            "currency": "EUR",
            "sku": "T-1",
            "brand": "Leaf",
            "availability": "in_stock",
            "image": "https://shop.example/tea.jpg",
            "_guessed": [],
        }
    ]


def test_opengraph_is_read():
    tags = {"og:type": "product", "product:price:amount": "3", "og:price:currency": "CAD", "og:availability": "oos"}

    [row] = find("", head="".join(f'<meta property="{name}" content="{value}">' for name, value in tags.items()))

    assert (row["price"], row["currency"], row["availability"], row["_guessed"]) == (3, "CAD", "out_of_stock", ["name"])


def test_a_page_without_markup_is_read_and_every_column_is_a_guess():
    [row] = find(
        f"""<p>Free shipping over £50</p><img src="tea.jpg" alt="Green tea"><h1>Green tea</h1><p class="price">£12.50
        <p>In stock</p>{BUY}<p>Item no.: T-100<table><tr><th>Brand<td>Leaf</table>{cards(4)}"""
    )

    assert list(row.values())[:7] == ["Green tea", 12.5, "GBP", "T-100", "Leaf", "in_stock", URL[:-9] + "tea.jpg"]
    assert row["_guessed"] == list(FIELDS)


@pytest.mark.parametrize(
    "prices",
    [
        '<p class="price"><del>€20.00</del> <ins>€12.50</ins>',
        '<span class="price-old">€20.00</span><span class="price">€12.50</span>',
        '<span class="a price">€20.00</span><span class="b price">€12.50</span>',
        '<p class="price">Save €7.50<p class="price">€12.50<p class="price">€1.25 / 100 g',
        '<p class="price" hidden>€9.00<p class="price"><span>€</span><span>12</span><sup>50</sup>',
        '<p class="price">2 kg for 12,50 €',
    ],
)
def test_the_current_price_is_chosen(prices):
    assert find(f"<h1>Green tea</h1>{prices}{BUY}")[0]["price"] == 12.5


@pytest.mark.parametrize(
    ("prices", "price"),
    [
        ("<del>$80.00</del> <b>$9.50</b>", 9.5),
        ('<b>$0.99</b> <span style="text-decoration: line-through">$80.00</span>', 0.99),
        ("<s>$80.00</s> <b>Save $70.50</b>", None),
    ],
)
def test_a_struck_price_beside_another_is_never_current(prices, price):
    [row] = find(f"<h1>Green tea</h1><p class=price>{prices}</p>{BUY}", url="https://shop.example/p/tea")

    assert row["price"] == price


def test_an_unavailable_product_needs_no_price():
    body = "<h1>Green tea</h1><p id=availability>Currently unavailable.</p><p>Item no. GT-1001</p>"
    [row] = find(body, url="https://shop.example/p/gone.html")

    assert (row["price"], row["sku"], row["availability"]) == (None, "GT-1001", "out_of_stock")


@pytest.mark.parametrize(
    ("stated", "printed", "price"),
    [
        (20, "<del>€20.00</del> €12.50", 12.5),
        (10.5, "€12.50", 12.5),
        (1250, "€12.50", 12.5),
        (0, "€12.50", 12.5),
        (14, "£12.50", 14),
        (150, "€12.50", 150),
        (14, "<b>€14.00</b> <b>€12.50</b>", 14),
    ],
    ids=["reduced", "without tax", "cents", "placeholder", "converted", "instalment", "subscription"],
)
def test_the_page_overrules_markup_only_with_clear_evidence(stated, printed, price):
    [row] = find(f'<h1>Green tea</h1><p class="price">{printed}</p>', head=linked(product(offers=offer(stated))))

    assert (row["price"], row["currency"], "price" in row["_guessed"]) == (price, "EUR", price != stated)


OFFERS = [
    offer(5, "SoldOut", sku="S", url="?size=s"),
    offer(7, sku="M", url="?size=m"),
    offer(9, sku="L", url="?size=l"),
]


@pytest.mark.parametrize(
    "nodes",
    [
        [product(sku="TEA", offers=OFFERS)],
        [product(offers={"@type": "AggregateOffer", "lowPrice": 5, "offers": OFFERS})],
        [product(offers=one) for one in OFFERS],
        [{**product(hasVariant=[product(one["sku"], offers=one) for one in OFFERS]), "@type": "ProductGroup"}],
    ],
    ids=["offers", "aggregate", "items", "group"],
)
def test_the_variant_is_the_one_in_the_url_or_the_first_in_stock(nodes):
    rows = [row for query in ("", "?size=l", "?size=s") for row in find(linked(*nodes), url=URL + query)]

    assert [(row["name"], row["sku"], row["price"], row["availability"]) for row in rows] == [
        ("Green tea", "M", 7, "in_stock"),
        ("Green tea", "L", 9, "in_stock"),
        ("Green tea", "S", 5, "out_of_stock"),
    ]


def test_a_price_range_gives_its_lowest_price():
    assert find(linked(product(offers={"@type": "AggregateOffer", "lowPrice": 5, "highPrice": 9})))[0]["price"] == 5


def test_related_products_do_not_fill_missing_values():
    markup = linked(product("Black tea", sku="B-1", offers=offer(3)), product(sku="G-1"))

    [row] = find(f"<h1>Green tea</h1>{BUY}{cards(3)}", head=markup, url="https://shop.example/product/tea")

    assert (row["name"], row["sku"], row["price"]) == ("Green tea", "G-1", None)


@pytest.mark.parametrize(
    ("price", "host", "head", "currency"),
    [
        ("$5", "shop.example", "", None),
        ("$5", "shop.example.au", "", "AUD"),
        ("$5", "shop.example.au", '<script>shop = {"currency": "NZD"}</script>', "NZD"),
        ("US $5", "shop.example.ca", "", "USD"),
        ("5 kr", "shop.example.no", "", "NOK"),
        ("5 zł", "shop.example", "", "PLN"),
    ],
)
def test_a_shared_currency_sign_needs_more_evidence(price, host, head, currency):
    [row] = find(f'<h1>Green tea</h1><p class="price">{price}', head=head, url=f"https://{host}/tea")

    assert (row["price"], row["currency"]) == (5, currency)


@pytest.mark.parametrize(
    ("body", "url"),
    [
        (f"<h1>Teas</h1>{cards(6)}", URL),
        (f"<h1>Teas</h1>{cards(1)}", URL),
        ("<h1>Teas</h1>" + linked(*(product(f"Tea {number}", offers=offer(number)) for number in range(1, 5))), URL),
        ("<h1>Teas</h1>" + linked({"@type": "ItemList", "itemListElement": [product("Mug", offers=offer(2))]}), URL),
        ("<h1>Green tea</h1>" + linked(product(offers=offer(2))), "https://shop.example/en/"),
        ("<h1>Green tea</h1>" + linked({"@type": "BlogPosting"}, product(offers=offer(2))), URL),
        ("<h1>Green tea</h1><p>A cup costs $3 now.", URL),
        ("<h1>Tea tasting</h1><p>Sold out", URL),
        ("", URL),
    ],
    ids=["category", "short category", "marked-up category", "list of one", "home", "review", "text", "event", "empty"],
)
def test_other_pages_give_no_row(body, url):
    assert find(body, url=url) == []


@pytest.mark.parametrize("value", [None, True, 3, "", "http://[", [], [[]], {}, [None, {"@type": []}]])
def test_markup_of_the_wrong_type_is_tolerated(value):
    names = ("sku", "brand", "image", "hasVariant", "productID")
    wrong_offer = dict.fromkeys(("price", "priceCurrency", "availability", "priceSpecification", "url"), value)
    markup = linked(product(**dict.fromkeys(names, value), offers=[value, wrong_offer, offer(3)]))

    assert [row["price"] for row in find(markup)] == [3]


@pytest.mark.parametrize(
    ("label", "availability"),
    [
        ('<p class="availability">Available</p>', "in_stock"),
        ('<p class="stock">Unavailable</p>', "out_of_stock"),
        ('<p class="stock">Unavailable<h2>Recently viewed</h2><p>Black tea<p>In stock</p>', "out_of_stock"),
        ('<p>In stock<h2>Recently viewed</h2><p>Black tea<p class="stock">Unavailable</p>', "in_stock"),
        ('<p class="gift-wrap">Unavailable</p>', None),
    ],
)
def test_a_bare_word_is_the_availability_only_in_a_stock_element(label, availability):
    [row] = find(f'<h1>Green tea</h1><p class="price">£12.50</p>{label}{BUY}')

    assert row["availability"] == availability


OFFER = f'<h1>Green tea</h1><p class="price">€12.50</p>{BUY}'


@pytest.mark.parametrize(("rows", "sku"), [("", "400123"), ("<tr><th>SKU<td>T-1", "T-1")])
def test_barcode_stands_in_for_a_missing_sku(rows, sku):
    assert find(f"{OFFER}<table><tr><th>UPC<td>400123{rows}</table>")[0]["sku"] == sku


@pytest.mark.parametrize(("path", "count"), [("/reviews/add/", 0), ("/write-a-review", 0), ("-review", 1)])
def test_review_form_does_not_repeat_its_product(path, count):
    assert len(find(OFFER, url=URL + path)) == count


@pytest.mark.parametrize("count", [1, 2, 3, 12])
@pytest.mark.parametrize("high", ["$90.00", "$7.50"])
def test_a_categorys_price_filter_is_not_a_product(count, high):
    limits = f"<div><div class=price-filter><span>$7.50</span> <span>{high}</span></div></div>"
    card = "<div class=card><a href=/tea/{0}><img src={0}.jpg>Tea {0}</a><b class=price>$8.{0}0</b></div>"
    listed = "".join(card.format(number % 10) for number in range(count))

    assert find(f"<h1>Teas</h1>{limits}<div>{listed}</div>") == []


def test_a_price_inside_a_cards_link_is_not_a_product():
    assert find("<h1>Teas</h1><a href=/tea/1><div><img src=1.jpg>Tea <b class=price>$8.10</b></div></a>") == []


def test_a_price_beside_a_linked_logo_is_not_a_card():
    (row,) = find(
        f"<h1>Green tea</h1><div><b class=price>€5.00</b><a href=/pay><img src=a.png>Pay later</a></div>{BUY}"
    )

    assert row["price"] == 5


def test_a_price_range_above_related_products_is_a_product():
    (row,) = find(f"<h1>Green tea</h1><p class=price><span>€1.00</span> - <span>€20.00</span></p>{BUY}{cards(6)}")

    assert row["price"] == 1


@pytest.mark.parametrize(
    ("images", "expected"),
    [
        ("<img src=/tea.jpg>", "https://shop.example/tea.jpg"),
        (
            "<a href=/><img src=/shop.png></a><a href=/big.jpg><img src=/tea.jpg alt=''></a>",
            "https://shop.example/tea.jpg",
        ),
        ("<img src=/cart.png width=16><img src=/logo.png><img src=/visa.png alt=Visa>", None),
        ("<img src=/a.jpg><img src=/b.jpg>", None),
    ],
)
def test_the_only_image_needs_no_alternative_text(images, expected):
    (row,) = find(f"{images}<h1>Green tea</h1><p class=price>€4.50</p>{BUY}")

    assert row["image"] == expected
