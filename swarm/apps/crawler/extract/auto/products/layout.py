"""What a reader sees around a product's heading: labelled values, the stock level and the purchase button."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import Final, NamedTuple

from selectolax.lexbor import LexborNode

from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.nodes import iter_lineage
from swarm.apps.crawler.extract.visible_text import is_hidden_markup

#: How many texts before and after the heading are read. This bounds the time per page.
TEXTS_BEFORE: Final = 25
TEXTS_AFTER: Final = 200
#: Texts further from the heading may describe other products.
NEARBY_TEXTS: Final = 60
#: A longer text is prose, and not a label, a button or a price.
MAX_LABEL_CHARS: Final = 60
_MAX_HEADINGS: Final = 60
_MAX_HEADING_CHARS: Final = 400
#: Added to a heading's overlap with the title. A visible ``h1`` qualifies even without any overlap.
_H1_BONUS: Final = 0.4
_HIDDEN_PENALTY: Final = 0.5
_MIN_HEADING_SCORE: Final = 0.25
_MAX_IMAGES: Final = 100
_MIN_ALT_OVERLAP: Final = 0.7
_OWN_IMAGES: Final = "img:not(header *, aside *, [class*=logo i], [class*=logo i] *, [src*=logo i])"
_ICON_WIDTH: Final = re.compile(r"\d|[1-5]\d")
_ENLARGEMENT: Final = re.compile(r"^#|\.(?:avif|gif|jpe?g|png|webp)(?:\?|$)", re.IGNORECASE)

IDENTIFIER: Final = re.compile(r"(?=[\w./-]*\d)[A-Za-z0-9][\w./-]{1,38}[A-Za-z0-9]", re.ASCII)
#: Each character is a word in scripts that are written without spaces.
_WORD: Final = re.compile(r"[\u2e80-\ud7ff]|[^\W\u2e80-\ud7ff]+")
_SUBHEADINGS: Final = "body :is(h2, [itemprop=name], [class*=product i]:is([class*=title i], [class*=name i]))"
_SKIPPED_TAGS: Final = frozenset("dialog footer head iframe nav noscript script select style svg textarea".split())  # noqa: SIM905
_NAME_ATTRIBUTES: Final = ("class", "id", "itemprop", "style", "data-test", "data-qa", "data-price-type")
_CAMEL_CASE: Final = re.compile("(?<=[a-z])(?=[A-Z])")
_PURCHASE: Final = re.compile(
    r"add.{0,4}to.{0,6}(?:cart|bag|basket|trolley)|buy.?(?:it.)?now|^buy$|pre-?order|place bid|warenkorb|panier"
    r"|carrello|carrito|cesta|carrinho|comprar|winkel(?:wagen|mand)|koszyka|košík|košaric|varukorg|kurv|ostoskori"
    r"|sepete|kosárba|în coș|корзину|купить|кошик|カートに|购物车|購物車|장바구니|구매하기"
)
_STOCK: Final = re.compile(
    r"(?P<out_of_stock>(?:out of|not in) stock|sold out|(?:currently|temporarily) unavailable|no longer available"
    r"|ausverkauft|nicht (?:verfügbar|lieferbar|auf lager)|épuisé|rupture de stock|agotado|esgotado|esaurito"
    r"|uitverkocht|niedostępny|нет в наличии|在庫切れ|품절)"
    r"|(?P<in_stock>(?<!back )\bin stock|auf lager|en stock|(?<!niet )op voorraad|(?<!není )skladem|в наличии)"
)
#: These words describe the stock only in an element that is named accordingly.
_BARE_STOCK: Final = {"available": "in_stock", "unavailable": "out_of_stock", "not available": "out_of_stock"}
_STOCK_NAME: Final = re.compile("availability|stock")
_SKU_LABEL: Final = re.compile(
    r"(?:\bsku|(?:^|[|(•·-] ?)(?:(?:item|product|article|art|catalog(?:ue)?|stock)[. -]*(?:code|number|no|nr|id|#)"
    r"|(?:artikel|bestell|vare)-?(?:nummer|nr)|r[eé]f(?:[eé]rence|er[eê]ncia)?|[ck][oó]d(?:e|igo|ice)?"
    r"(?: (?:d[eou]l? )?(?:produ\w+|prodotto|art[ií]c\w+|tovaru|zboží))?|šifra(?: \w+)?|tuotenumero|артикул"
    r"|код(?: товара)?|商品番号|商品編號|상품번호))(?!\w)",
    re.IGNORECASE,
)
_BARCODE_LABEL: Final = re.compile(r"^(?:upc|ean|gtin|isbn)(?:-?1[0234])?(?![\w-])", re.IGNORECASE)
_SKU_NAME: Final = re.compile(r"(?<![a-z])sku(?![a-z])|(?:product|item|article)[_-]*(?:code|ref|number)")
_BRAND_LABEL: Final = re.compile(
    r"^(?:brand|manufacturer|marke|hersteller|marque|marca|merk|marka|бренд|производитель)(?= ?:|$)", re.IGNORECASE
)


class Text(NamedTuple):
    """A visible text. ``position`` counts texts from the start of the heading, and is negative before it."""

    position: int
    value: str
    element: LexborNode


def measure_overlap(name: str, title: str) -> float:
    """Return how well a name matches a title, from 0 to 1. The title may add words, such as the shop's name."""
    words, title_words = set(_WORD.findall(name.casefold())), set(_WORD.findall(title.casefold()))
    shared = len(words & title_words)
    return shared / len(words) * math.sqrt(shared / len(title_words)) if shared else 0.0


def find_heading(page: HtmlPage, titles: Sequence[str]) -> LexborNode | None:
    """Return the element that best matches the page's titles, preferring an ``h1``."""
    best, best_score = None, _MIN_HEADING_SCORE
    for css in ("h1", _SUBHEADINGS):
        for element in page.elements(css)[:_MAX_HEADINGS] if best_score < 1 else ():
            text = element.text(separator=" ", strip=True)
            if text.strip() and len(text) < _MAX_HEADING_CHARS:
                score = max((measure_overlap(text, title) for title in titles), default=0.0)
                score += _H1_BONUS * (element.tag == "h1")
                if score > best_score and any(map(_is_skipped, list_ancestors(element))):
                    score -= _HIDDEN_PENALTY
                if score > best_score:
                    best, best_score = element, score
    return best


def read_texts(heading: LexborNode) -> list[Text]:
    """Return the short visible texts around a heading, in document order."""
    before = zip(range(-1, -TEXTS_BEFORE, -1), _walk(heading, is_forward=False), strict=False)
    after = zip(range(TEXTS_AFTER), _walk(heading, is_forward=True), strict=False)
    texts = (Text(position, *text) for position, text in (*reversed(list(before)), *after))
    return [text for text in texts if len(text.value) <= MAX_LABEL_CHARS]


def _walk(start: LexborNode, *, is_forward: bool) -> Iterator[tuple[str, LexborNode]]:
    node: LexborNode | None = start
    while node is not None:
        following = None
        if node.is_text_node:
            if (text := " ".join((node.text_content or "").split())) and (parent := node.parent):
                yield text, parent
        elif node is start:
            following = node.first_child if is_forward else None
        elif (child := node.first_child if is_forward else node.last_child) is not None:
            following = None if _is_skipped(node) else child
        elif node.tag == "input" and node.attributes.get("type") in ("submit", "button"):
            yield node.attributes.get("value") or "", node
        while following is None and node is not None:
            following, node = node.next if is_forward else node.prev, node.parent
        node = following


def _is_skipped(element: LexborNode) -> bool:
    tag, attributes = element.tag, element.attributes
    return (
        tag in _SKIPPED_TAGS or is_hidden_markup(tag, attributes) or "modal" in (attributes.get("class") or "").split()
    )


def list_ancestors(element: LexborNode | None) -> list[LexborNode]:
    """Return an element and its ancestors inside the body."""
    return list(takewhile(lambda ancestor: ancestor.tag != "body", iter_lineage(element)))


def describe(element: LexborNode) -> str:
    """Return an element's tag and the names that the site gave it, in lowercase words."""
    names = (value for key, value in element.attributes.items() if value and key.startswith(_NAME_ATTRIBUTES))
    return _CAMEL_CASE.sub("-", f"{element.tag} {' '.join(names)}").lower()


def find_skus(texts: Sequence[Text]) -> list[str]:
    """Return the identifiers after a label such as "Item no.", then those in elements that are named like an SKU."""
    labelled = [match[0] for value in _find_labelled(texts, _SKU_LABEL) if (match := IDENTIFIER.match(value))]
    nearby = (text for text in texts if text.position < NEARBY_TEXTS and IDENTIFIER.fullmatch(text.value))
    return labelled + [text.value for text in nearby if _SKU_NAME.search(describe(text.element))]


def find_barcode(texts: Sequence[Text]) -> str | None:
    """Return the identifier after a label such as "UPC"."""
    return next(filter(IDENTIFIER.fullmatch, _find_labelled(texts, _BARCODE_LABEL)), None)


def find_brand(texts: Sequence[Text]) -> str | None:
    """Return the value after a label such as "Brand"."""
    return next(_find_labelled([text for text in texts if text.position > 0], _BRAND_LABEL), None)


def _find_labelled(texts: Sequence[Text], label: re.Pattern[str]) -> Iterator[str]:
    """Yield the values that follow a label, in the same text or the next."""
    for index, text in enumerate(texts):
        if match := label.search(text.value):
            rest = (text.value[match.end() :], *(following.value for following in texts[index + 1 : index + 3]))
            if value := next(filter(None, (part.lstrip(" .:：#-\u200e\u200f") for part in rest)), None):
                yield value


def find_image(page: HtmlPage, name: str) -> str | None:
    """Return the URL of the first image whose alternative text is the product's name, or else of the only image."""
    for image in page.elements("img[alt]")[:_MAX_IMAGES]:
        if (url := _read_source(image)) and measure_overlap(name, image.attributes["alt"] or "") >= _MIN_ALT_OVERLAP:
            return url
    urls = {_read_source(image) for image in page.elements(_OWN_IMAGES)[:_MAX_IMAGES] if _may_show_product(image)}
    urls.discard("")
    return urls.pop() if len(urls) == 1 else None


def _read_source(image: LexborNode) -> str:
    url = (image.attributes.get("data-src") or image.attributes.get("src") or "").strip()
    return "" if url.startswith("data:") else url


def _may_show_product(image: LexborNode) -> bool:
    """Return whether an image is visible and unnamed, and is neither an icon nor a link to another page."""
    attributes, ancestors = image.attributes, list_ancestors(image)
    if (attributes.get("alt") or "").strip() or _ICON_WIDTH.fullmatch(attributes.get("width") or ""):
        return False
    links = (element.attributes.get("href") or "#" for element in ancestors if element.tag == "a")
    return all(map(_ENLARGEMENT.search, links)) and not any(map(_is_skipped, ancestors))


def has_purchase_button(texts: Sequence[Text]) -> bool:
    """Return whether a text such as "Add to cart" closely follows the heading."""
    return any(0 < text.position < 2 * NEARBY_TEXTS and _PURCHASE.search(text.value.lower()) for text in texts)


def find_availability(texts: Sequence[Text]) -> str | None:
    """Return the stock level that is printed near the heading, or None if the texts disagree, as those of sizes do."""
    levels = set()
    for text in (text for text in texts if 0 < text.position < NEARBY_TEXTS):
        value = text.value.lower()
        if match := _STOCK.search(value):
            levels.add(match.lastgroup)
        elif not levels and value in _BARE_STOCK and _STOCK_NAME.search(describe(text.element)):
            return _BARE_STOCK[value]  # later labels belong to recently viewed or related products
    return levels.pop() if len(levels) == 1 else None
