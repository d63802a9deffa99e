"""The product that a page offers. Markup is preferred, and the visible page fills its gaps."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final
from urllib.parse import urlsplit

from swarm.apps.crawler.extract.auto.markup import Item, get_text, read_meta
from swarm.apps.crawler.extract.auto.page_types import AutoRow
from swarm.apps.crawler.extract.auto.products import layout
from swarm.apps.crawler.extract.auto.products.currencies import MONEY, guess_code, list_codes
from swarm.apps.crawler.extract.auto.products.markup import list_products, read_product_meta, read_products
from swarm.apps.crawler.extract.auto.products.printed_prices import Price, find_prices
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.page_data import PageData, absolute
from swarm.apps.crawler.extract.visible_text import read_text

#: The evidence that a page offers one product.
WEIGHTS: Final = {
    "template": 3.5,
    "item": 1.5,
    "stated_price": 1.5,
    "og_product": 1.5,
    "product_url": 1.0,
    "price": 1.5,
    "clear_price": 1.0,
    "purchase_button": 1.0,
    "sku": 1.0,
    "sold_out": 1.5,  # shops then remove the price and the button
    "home": -5.0,
    "other_url": -2.0,
    "list_markup": -1.5,
    "price_list": -2.0,
    "article": -3.0,
}
MIN_SCORE: Final = 2.5
#: The scores at which a printed amount is accepted as the price, and at which it overrules the markup.
MIN_PRICE_SCORE: Final = 1.5
CLEAR_PRICE_SCORE: Final = 3.5
#: A printed price in this range of the stated one has a discount or a tax that the markup lacks.
MIN_PRINTED_RATIO: Final = 0.5
MAX_PRINTED_RATIO: Final = 1.28
#: The ratios for markup in cents, and for markup with a thousands separator that reads as a decimal point.
_SCALE_ERRORS: Final = (0.01, 1000)
#: An item whose name matches the page's title less than this is another product.
MIN_NAME_OVERLAP: Final = 0.4

_LIST_TYPES: Final = ("CollectionPage", "SearchResultsPage")
_ARTICLE_TYPES: Final = ("Article", "NewsArticle", "BlogPosting")
_PRODUCT_URL: Final = re.compile(r"/(?:prod\w*|item|itm|[di]?p|pdp?|deal)[/-].|[?&](?:products?_?id|pid|sku)=", re.I)
_OTHER_URL: Final = re.compile(r"/(?:collections?|[\w-]*categor\w+|search|tags?|blogs?|news)(?:/|$)(?!.*\bproducts?/)")
#: The form for a review repeats its product, which has a page of its own.
_REVIEW_FORM_PATH: Final = re.compile(
    r"/(?:reviews?/(?:add|new|create|write)|(?:add|create|write)[_-]?(?:a-)?review)/?$"
)
#: The root of a site, or of one of its languages.
_HOME_PATH: Final = re.compile(r"(?:/[a-z]{2}(?:[-_][a-zA-Z]{2})?){0,2}/?(?:index\.\w+)?")
#: A long number, or a code in capitals and digits.
_URL_IDENTIFIER: Final = re.compile(r"(?<![A-Za-z\d%])(?=[A-Z]*\d)[A-Z\d]{8,}(?![A-Za-z\d])|\d{5,}")
_ID_PARAMETER: Final = re.compile(r"(?:^|&)(?:sku|(?:p|products?|item|goods)?_?id)=([\w-]+)", re.IGNORECASE)
_SCRIPT_SKU: Final = re.compile(r'"sku": ?"([\w./-]+)"')


def find_products(page: HtmlPage, data: PageData, *, has_template: bool = False) -> list[AutoRow]:
    """Return the page's product as one row, or no row if it does not offer exactly one.

    ``has_template`` is true if the page is built like the site's products.
    """
    if _REVIEW_FORM_PATH.search(urlsplit(data.url).path):
        return []
    meta = read_meta(page)
    titles = [meta.get("og:title", ""), *(" ".join(title.text().split()) for title in page.elements("title")[:1])]
    heading = layout.find_heading(page, titles)
    texts = layout.read_texts(heading) if heading else []
    prices = find_prices(texts, heading, data.numbers) if heading else []
    skus = layout.find_skus(texts)
    names = [read_text(heading) if heading else "", *titles]
    products = list_products(page, data)
    items = _select_items(products, names, is_list="ItemList" in data.jsonld_by_type)
    stated = _merge_sources([*read_products(items, data.url), read_product_meta(meta)], prices)
    url, types = urlsplit(data.url), data.jsonld_by_type.keys()
    price_score = prices[0].score if prices else 0
    has_price = "price" in stated or price_score >= MIN_PRICE_SCORE
    availability = stated.get("availability") or layout.find_availability(texts)
    signals = {
        "template": has_template,
        "item": bool(items),
        "stated_price": "price" in stated,
        "og_product": bool(re.search(r"product(?!\.group)|item", meta.get("og:type", "").lower())),
        "product_url": bool(_PRODUCT_URL.search(data.url)),
        "price": price_score >= MIN_PRICE_SCORE,
        "clear_price": price_score >= CLEAR_PRICE_SCORE,
        "purchase_button": layout.has_purchase_button(texts),
        "sku": bool(skus or "sku" in stated),
        "sold_out": availability == "out_of_stock" and not prices,
        "home": bool(_HOME_PATH.fullmatch(url.path)) and not re.search("product|id=", url.query),
        "other_url": bool(_OTHER_URL.search(url.path)),
        "list_markup": not types.isdisjoint(_LIST_TYPES) or (len(products) > 2 and not items),
        "price_list": not has_price and sum(price.signals["other_product"] for price in prices) > 2,
        "article": not types.isdisjoint(_ARTICLE_TYPES),
    }
    if _compute_score(signals) < MIN_SCORE or _is_category(signals, texts, prices):
        return []
    name = stated.get("name") or next(filter(None, names), "")
    image = stated.get("image") or layout.find_image(page, name)
    offer, unreadable = _omit_ambiguous(_select_price(prices, stated, page, url.hostname or ""), prices)
    values = {
        "name": name or None,
        **offer,
        "sku": _select_sku(skus, stated, page, data.url) or layout.find_barcode(texts),
        "brand": stated.get("brand") or layout.find_brand(texts),
        "availability": availability,
        "image": image,
    }
    stated.setdefault("sku", stated.get("id"))
    guessed = tuple(column for column, value in values.items() if value not in (None, stated.get(column)))
    return [
        AutoRow(values | {"image": image and absolute(image, data.base_url)}, guessed=guessed, unreadable=unreadable)
    ]


def _compute_score(signals: Mapping[str, bool]) -> float:
    return sum(WEIGHTS[signal] for signal, is_present in signals.items() if is_present)


def _is_category(signals: Mapping[str, bool], texts: Sequence[layout.Text], prices: Sequence[Price]) -> bool:
    """Return whether a page has only a list of offers and a range that includes their prices, as a filter shows."""
    cards = [price for price in prices if price.signals["other_product"]]
    if len(cards) <= 2 or any(map(signals.get, ("template", "item", "stated_price", "sku"))):
        return False
    start = min(card.position for card in cards)
    limits = [price.amount for price in prices if price.position < start and not price.is_struck]
    if len(MONEY.findall(prices[0].text)) > 1:  # only the first amount of a text is read
        limits.append(math.inf)
    is_range = len(set(limits)) == 2 and all(min(limits) <= card.amount <= max(limits) for card in cards)
    return is_range and not layout.has_purchase_button([text for text in texts if text.position < start])


def _select_items(products: Sequence[Item], titles: Sequence[str], *, is_list: bool) -> list[Item]:
    """Return the items that describe the page's own product, and not related ones."""
    names = [get_text(item, "name") or "" for item in products]
    overlaps = [max(layout.measure_overlap(name, title) for title in titles) for name in names]
    if len(set(names)) <= 1 and not is_list:
        return list(products)
    threshold = max([MIN_NAME_OVERLAP, *overlaps])
    return [item for item, overlap in zip(products, overlaps, strict=True) if overlap >= threshold]


def _merge_sources(sources: Sequence[Mapping[str, Any]], prices: Sequence[Price]) -> dict[str, Any]:
    """Return the first stated value of each column. If the prices differ, the one that is printed counts."""
    shown = [source for price in prices for source in sources if source["price"] == price.amount]
    offer = [{key: source[key] for key in ("price", "currency")} for source in shown[:1]]
    return {key: value for source in reversed([*offer, *sources]) for key, value in source.items() if value is not None}


def _select_price(prices: Sequence[Price], stated: Mapping[str, Any], page: HtmlPage, host: str) -> dict[str, Any]:
    amount, currency = stated.get("price"), stated.get("currency")
    printed = next((price for price in prices if price.amount == amount), None)
    best = prices[0] if prices and not prices[0].is_replaced else None
    if best and (best.score >= MIN_PRICE_SCORE if amount is None else _overrules(best, stated, printed)):
        printed, amount = best, best.amount
    if (
        printed is not None
        and currency not in (codes := list_codes(printed.sign))
        and (not currency or len(codes) == 1)
    ):
        currency = guess_code(printed.sign, host=host, scripts=_read_scripts(page))
    return {"price": amount, "currency": currency}


def _omit_ambiguous(offer: dict[str, Any], prices: Sequence[Price]) -> tuple[dict[str, Any], dict[str, str]]:
    """Return the offer with no amount if the best printed one is ambiguous, and that amount's text by column."""
    if offer["price"] is None or not math.isnan(offer["price"]):
        return offer, {}
    return offer | {"price": None}, {"price": prices[0].text}


def _overrules(best: Price, stated: Mapping[str, Any], printed: Price | None) -> bool:
    """Return whether the page clearly shows another price than the stated one, which may be ``printed`` as well."""
    if best.score < CLEAR_PRICE_SCORE or stated.get("currency") not in (None, *list_codes(best.sign)):
        return False
    if printed is not None:
        return printed.is_replaced
    ratio: float = best.amount / stated["price"]
    return MIN_PRINTED_RATIO <= ratio <= MAX_PRINTED_RATIO or round(ratio, 6) in _SCALE_ERRORS


def _select_sku(printed: Sequence[str], stated: Mapping[str, Any], page: HtmlPage, url: str) -> str | None:
    """Return the identifier that the page shows, because markup often has an internal one, or else any other."""
    sku: str | None = stated.get("sku")
    if sku and (not printed or _strip_punctuation(sku) in map(_strip_punctuation, printed)):
        return sku
    if printed:
        return printed[0]
    if layout.IDENTIFIER.fullmatch(stated.get("id", "")):
        return str(stated["id"])
    if len(declared := {value for script in _read_scripts(page) for value in _SCRIPT_SKU.findall(script)}) == 1:
        return str(declared.pop())
    parts = urlsplit(url)
    return next(iter(_ID_PARAMETER.findall(parts.query) or _URL_IDENTIFIER.findall(parts.path)[-1:]), None)


def _strip_punctuation(identifier: str) -> str:
    return "".join(filter(str.isalnum, identifier.casefold()))


def _read_scripts(page: HtmlPage) -> Iterator[str]:
    for script in page.elements("script:not([src])"):
        yield script.text()
