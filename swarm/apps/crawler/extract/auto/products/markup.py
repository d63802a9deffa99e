"""What a page states about its product in JSON-LD, microdata and meta tags."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final
from urllib.parse import parse_qsl

from swarm.apps.crawler.extract.auto.markup import Item, get_text, get_values, read_microdata
from swarm.apps.crawler.extract.auto.products.currencies import read_code
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.page_data import PageData
from swarm.apps.crawler.extract.values import number_in_data
from swarm.apps.crawler.extract.visible_text import decode_entities

_TYPES: Final = ("ProductGroup", "Product", "IndividualProduct", "ProductModel", "Vehicle", "Car", "Book")
#: The values of the ``availability`` column, by the endings of schema.org's and OpenGraph's names.
_AVAILABILITY: Final = {
    "out_of_stock": ("outofstock", "soldout", "oos", "discontinued", "unavailable", "notavailable", "notinstock"),
    "preorder": ("preorder", "presale"),
    "backorder": ("backorder", "madetoorder", "availablefororder"),
    "in_stock": ("instock", "limitedavailability", "instoreonly", "onlineonly", "available"),
}
_FORMER_PRICE: Final = re.compile("Strikethrough|ListPrice|MSRP|SRP")


def list_products(page: HtmlPage, data: PageData) -> list[Item]:
    """Return the page's product items, JSON-LD first, without the variants of another item."""
    by_type = {name.lower(): nodes for name, nodes in data.jsonld_by_type.items()}
    items = [item for name in _TYPES for item in by_type.get(name.lower(), ())] + read_microdata(page, *_TYPES)
    if not items:  # some shops mark up only the offer
        offers = read_microdata(page, "Offer", "AggregateOffer")
        return offers if len(offers) == 1 else []
    variants = {id(variant) for item in items for variant in get_values(item, "hasVariant")}
    return [item for item in items if id(item) not in variants]


def read_products(items: Sequence[Item], url: str) -> list[dict[str, Any]]:
    """Return the columns of the items that describe one product, the most reliable first."""
    linked = [item for item in items if "@element" not in item]
    if len(linked) > 1:  # there may be one item per variant
        variants = [variant for item in linked for variant in get_values(item, "hasVariant") or [item]]
        items = [{"hasVariant": variants}, *items]
    return [_read_product(item, url) for item in items]


def _read_product(item: Item, url: str) -> dict[str, Any]:
    """Return the columns of an item, for the variant that the URL selects, or else the first one in stock."""
    choices = [
        (variant, offer, _read_offer(offer))
        for variant in get_values(item, "hasVariant") or [item]
        for outer in get_values(variant, "offers") or get_values(item, "offers") or [variant]
        for offer in (*get_values(outer, "offers"), outer)
    ]
    query = set(parse_qsl(url.partition("?")[2]))

    def rank(choice: tuple[Item, Item, dict[str, Any]]) -> tuple[bool, int, bool]:
        variant, offer, values = choice
        address = get_text(offer, "url") or get_text(variant, "url") or ""
        sku = get_text(offer, "sku") or get_text(variant, "sku")
        matches = len(query.intersection(parse_qsl(address.partition("?")[2]))) + any(sku == part for _, part in query)
        return values["price"] is not None, matches, values["availability"] != "out_of_stock"

    variant, offer, values = max(choices, key=rank)
    # Several offers of one item are its variants.
    sku_sources = (offer, item) if variant is item and len(choices) > 1 else (variant, offer, item)
    name, brand = get_text(item, "name"), get_text(item, "brand", "manufacturer") or get_text(variant, "brand")
    return {
        **values,
        "name": name and decode_entities(name),  # some shops escape twice
        "sku": next(filter(None, (get_text(source, "sku") for source in sku_sources)), None),
        "id": get_text(item, "productID", "productId", "productGroupID"),
        "brand": brand and decode_entities(brand),
        "image": _read_image(variant) or _read_image(item),
    }


def read_product_meta(meta: Mapping[str, str]) -> dict[str, Any]:
    """Return the columns that OpenGraph tags state."""

    def get(*names: str) -> str | None:
        return next(
            filter(None, (meta.get(f"{prefix}:{name}") for name in names for prefix in ("product", "og"))), None
        )

    return {
        "price": _read_price(get("sale_price:amount", "price:amount", "product:price:amount")),
        "currency": read_code(get("price:currency", "product:price:currency")),
        "availability": read_availability(get("availability")),
        "id": get("sku", "retailer_item_id", "retailer_part_no"),
        "brand": get("brand"),
        "image": get("image", "image:secure_url", "image:url") or meta.get("twitter:image"),
    }


def read_availability(text: str | None) -> str | None:
    """Return the value of the ``availability`` column for a name such as ``https://schema.org/InStock``."""
    letters = re.sub("[^a-z]", "", (text or "").lower())
    return next((value for value, endings in _AVAILABILITY.items() if letters.endswith(endings)), None)


def _read_offer(offer: Item) -> dict[str, Any]:
    specifications = [
        specification
        for specification in get_values(offer, "priceSpecification")
        if not _FORMER_PRICE.search(get_text(specification, "priceType") or "")
    ]
    sources = (offer, *specifications)
    prices = (_read_price(get_text(source, name)) for source in sources for name in ("price", "lowPrice", "minPrice"))
    return {
        "price": next(filter(None, prices), None),
        "currency": next(filter(None, (read_code(get_text(source, "priceCurrency")) for source in sources)), None),
        "availability": read_availability(get_text(offer, "availability", inner="@id")),
    }


def _read_price(text: str | None) -> int | float | None:
    """Return a positive amount. Shops write 0 for a price that is not published."""
    price = number_in_data(text) if text else None
    return price if price and price > 0 else None


def _read_image(item: Item) -> str | None:
    urls = (get_text(item, "image", inner=name) for name in ("url", "contentUrl"))
    return next((url for url in urls if url and "/" in url and not url.startswith("data:")), None)
