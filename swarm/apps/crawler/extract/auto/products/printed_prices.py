"""The amounts that are printed around a product's heading, ranked by how likely each is to be its price."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Sequence
from typing import Final

import attrs
from selectolax.lexbor import LexborNode

from swarm.apps.crawler.extract.auto.products.currencies import MONEY
from swarm.apps.crawler.extract.auto.products.layout import MAX_LABEL_CHARS, Text, describe, list_ancestors
from swarm.apps.crawler.extract.numbers.amounts import expand_multipliers
from swarm.apps.crawler.extract.numbers.context import NumberContext
from swarm.apps.crawler.extract.values import number_in_html
from swarm.apps.crawler.extract.visible_text import FORMER_PRICE_NAME, is_struck

#: The evidence that an amount is the product's price. A "name" is a class or an ID.
WEIGHTS: Final = {
    "currency": 2.0,
    "price_name": 2.0,
    "current_name": 0.5,
    "first": 1.0,
    "former": -2.5,
    "other_name": -2.0,
    "other_words": -2.5,
    "sentence": -1.0,
    "other_product": -3.0,
    "before_heading": -0.7,
    "distance": -0.5,  # per doubling of the number of texts between the amount and the heading
}
_MAX_PRICES: Final = 15
#: How many ancestors of a text may be part of its amount, and how many more describe it.
_DEPTH: Final = 3
#: What an ancestor may add to a text and still be the same amount: a sign, cents and a short word.
_MAX_ADDED_CHARS: Final = 12
_MAX_ADDED_DIGITS: Final = 3
_SENTENCE_CHARS: Final = 25
#: This many similar siblings, each with a price and a link, are a list of products.
_MIN_CARDS: Final = 3
#: How many texts from a former price its replacement can be, and the smallest share of it. A smaller amount is more
#: likely a saving, an instalment or a unit price.
_STRUCK_LIMITS: Final = (12, 0.15)
_UNSTYLED_LIMITS: Final = (3, 0.5)

_DIGIT: Final = re.compile(r"\d")
_CENTS: Final = re.compile(r"[.,]\d\d(?!\d)")
_DETACHED_CENTS: Final = re.compile(r"[ .,]+\d\d\b")
_NOT_AN_AMOUNT: Final = re.compile(r"%|[^\W\d]{2}")
#: The words and numbers before an amount, as in "2 kg for".
_LEAD_IN: Final = re.compile(r"^.*[^\d\s.,']")
_PRICE_NAME: Final = re.compile(r"pri[cjsxz]|prei[sc]|pre[cz]|[cz]ena|fiyat|prc")
_CURRENT_NAME: Final = re.compile(r"sale|special|current|final|actual|offer|promo|(?<![a-z])(?:now|new|our|main)|^ins ")
_OTHER_NAME: Final = re.compile(
    r"ship|deliver|sav(?:e|ing)|instal|month|financ|credit|coupon|warrant|total|conv|price-tax"
    r"|(?<![a-z])(?:unit|per|excl\w*|fee)(?![a-z])"
)
_RELATED_NAME: Final = re.compile(r"related|recommend|similar|(?:up|cross)-?sell|carousel|recent|mini-?cart")
#: The limits of a price filter are the prices of a list's products. A bare "filter" is a style.
_FILTER_NAME: Final = re.compile(r"price[-_]*filter|filter[-_]*(?:by[-_]*)?price|filters|facet")
_OTHER_WORDS: Final = re.compile(
    r"\b(?:was|rrp|msrp|list price|save|saving|off|over|above|up to|spend|shipping|delivery|postage|month|mo|payments"
    r"|ex|excl?|uvp|statt|sparen|versand|livraison|économisez|mois|antes|envío|ahorr\w+|cuotas|spedizione|risparmi"
    r"|consigliato|bez)\b|\d ?x |^\(?[+-].{0,4}\d|=|/ ?(?:kg|l|100)\b|доставк|建[議议]|[定原][價价価]|每期",
    re.IGNORECASE,
)


@attrs.define
class Price:
    """A printed amount.

    Args:
        amount: NaN if the text is ambiguous. It still competes, so that a lesser amount is not taken for the price.
        sign: The currency sign, or "".
        position: That of its first text.
        ancestors: Its element and the ancestors that do not contain the heading, from the inside out.
        is_struck: It is styled or named as a former price.
        signals: The evidence, by the keys of ``WEIGHTS``.
        text: The amount as printed.
    """

    amount: int | float
    sign: str
    position: int
    ancestors: Sequence[LexborNode]
    is_struck: bool
    signals: dict[str, int]
    text: str = ""

    @property
    def score(self) -> float:
        """The weighted sum of the evidence."""
        return sum(WEIGHTS[name] * value for name, value in self.signals.items())

    @property
    def is_replaced(self) -> bool:
        """True if it is struck out, and another amount has taken its place."""
        return self.is_struck and bool(self.signals["former"])

    @property
    def is_doubtful(self) -> bool:
        """True if anything suggests that the amount is not the product's current price."""
        return any(self.signals[name] for name in ("former", "other_name", "other_words", "other_product"))


def find_prices(texts: Sequence[Text], heading: LexborNode, numbers: NumberContext | None = None) -> list[Price]:
    """Return the amounts among the texts, the most likely price first."""
    shared = {element.mem_id for element in list_ancestors(heading.parent)}
    prices: list[Price] = []
    for index, text in enumerate(texts):
        if len(prices) < _MAX_PRICES and _DIGIT.search(text.value):
            ancestors = [element for element in list_ancestors(text.element) if element.mem_id not in shared]
            label = _read_label(texts[index - 1], text) if index else ""
            price = _read_price(text, ancestors or [text.element], label, numbers)
            if price and not (prices and prices[-1].ancestors[0].mem_id == price.ancestors[0].mem_id):
                prices.append(price)
    _mark_cards(prices)
    _mark_former(prices)
    if first := next((price for price in prices if price.position >= 0 and not price.is_doubtful), None):
        first.signals["first"] = True
    return sorted(prices, key=lambda price: -price.score)


def _read_label(previous: Text, text: Text) -> str:
    """Return the text before an amount, unless it belongs to the heading, or to a link or a list without the amount."""
    shared = {element.mem_id for element in list_ancestors(text.element)}
    tags = {element.tag for element in list_ancestors(previous.element) if element.mem_id not in shared}
    return previous.value if previous.position > 0 and tags.isdisjoint(("a", "ul", "ol")) else ""


def _read_price(text: Text, ancestors: Sequence[LexborNode], label: str, numbers: NumberContext | None) -> Price | None:
    """Read the amount that a text is part of. Shops put the sign, the digits and the cents in separate elements."""
    printed, depth = text.value, 0
    max_digits = len(_DIGIT.findall(printed)) + _MAX_ADDED_DIGITS
    for level, element in enumerate(ancestors[:_DEPTH]):
        if _CENTS.search(printed) and MONEY.search(printed):
            break
        wider = " ".join(element.text(separator=" ").split())
        has_cents = not _CENTS.search(printed) and _DETACHED_CENTS.match(wider.partition(text.value)[2])
        max_chars = MAX_LABEL_CHARS if has_cents else len(text.value) + _MAX_ADDED_CHARS
        if len(wider) > max_chars or len(_DIGIT.findall(wider)) > max_digits:
            break
        if wider != printed:
            printed, depth = wider, level
    original = printed
    printed = expand_multipliers(original, numbers)
    money = MONEY.search(printed)
    if not money and _NOT_AN_AMOUNT.search(printed):
        return None
    names = [describe(element) for element in ancestors[: depth + _DEPTH]]
    has_price_name = any(map(_PRICE_NAME.search, names))
    if not (money or has_price_name):
        return None
    source = printed if original == text.value else ancestors[depth].html or ""
    if money and source == printed:
        source = ("" if money[1] else _LEAD_IN.sub("", printed[: money.start()])) + printed[money.start() :]
    if not (amount := _read_amount(source, numbers, is_money=money is not None)):
        return None
    is_label = len(label) < _SENTENCE_CHARS and not _DIGIT.search(label)
    signals = {
        "currency": money is not None,
        "price_name": has_price_name,
        "current_name": any(map(_CURRENT_NAME.search, names[: depth + 2])),
        "former": False,
        "other_name": any(map(_OTHER_NAME.search, names)),
        "other_words": bool(_OTHER_WORDS.search(printed) or (is_label and _OTHER_WORDS.search(label))),
        "sentence": len(printed) > _SENTENCE_CHARS,
        "other_product": any(map(_is_teaser, ancestors)),
        "before_heading": text.position < 0,
        "distance": (abs(text.position) // 4).bit_length(),
    }
    sign = (money[1] or money[2]) if money else ""
    is_former = any(map(_is_former, ancestors[: depth + 2], names))
    return Price(amount, sign, text.position, ancestors[depth:], is_former, signals, original)


def _is_former(element: LexborNode, name: str) -> bool:
    return FORMER_PRICE_NAME.search(name) is not None or is_struck(element.tag, element.attributes)


def _read_amount(source: str, numbers: NumberContext | None, *, is_money: bool) -> int | float | None:
    amount = number_in_html(source, context=numbers)
    if amount is None:
        return float("nan") if is_money else None  # not math.nan: a set would treat all uses of that as one amount
    return abs(amount)


def _mark_former(prices: Sequence[Price]) -> None:
    """Mark the prices that a lower one nearby replaces.

    Style alone is not enough: some themes print an unreduced price in the element for former prices, and others strike
    out a price in a style sheet.
    """
    struck = {price.amount for price in prices if price.is_struck}
    current = [price for price in prices if price.amount not in struck and not price.is_doubtful]
    for price in prices:
        price.is_struck = price.amount in struck  # a copy for screen readers has no style
        price.signals["former"] = any(_is_replaced(price, other) for other in current) or any(
            _is_crossed_out_beside(price, other) for other in prices if other.amount not in struck
        )


def _is_crossed_out_beside(price: Price, other: Price) -> bool:
    """Return whether the markup itself draws a line through a price next to another, whatever their ratio."""
    return abs(other.position - price.position) <= _UNSTYLED_LIMITS[0] and any(
        is_struck(element.tag, element.attributes) for element in price.ancestors[:_DEPTH]
    )


def _is_replaced(price: Price, other: Price) -> bool:
    max_distance, min_share = _STRUCK_LIMITS if price.is_struck else _UNSTYLED_LIMITS
    is_comparable = other.signals["current_name"] >= price.signals["current_name"] and other.score >= price.score - 1
    return (
        (price.is_struck or (is_comparable and other.sign == price.sign))
        and abs(other.position - price.position) <= max_distance
        and min_share < other.amount / price.amount < 1
    )


def _is_teaser(element: LexborNode) -> bool:
    attributes = element.attributes
    if element.tag == "a":
        return not (attributes.get("href") or "#").startswith(("#", "javascript"))
    classes = (attributes.get("class") or "").lower()
    is_related = bool(_RELATED_NAME.search(classes) or _FILTER_NAME.search(classes))
    return is_related or (element.tag in ("li", "article") and _is_card(element)) or _is_lone_card(element)


def _is_lone_card(element: LexborNode) -> bool:
    """Return whether an element has a picture and begins with a name, which lead to the only page that it links to."""
    if element.css_first("a[href] img") is None:
        return False
    links = element.css("a[href]")
    targets = {link.attributes["href"] or "#" for link in links}
    if len(targets) != 1 or targets.pop().startswith(("#", "javascript")):
        return False
    names = filter(None, (link.text(strip=True) for link in links))
    return any(map(element.text(strip=True).startswith, names))


def _mark_cards(prices: Sequence[Price]) -> None:
    """Mark the prices in a list of products."""
    groups: defaultdict[tuple[object, ...], dict[int, LexborNode]] = defaultdict(dict)
    for price in prices:
        for element in price.ancestors:
            first_class = (element.attributes.get("class") or "").split()[:1]
            groups[element.parent and element.parent.mem_id, element.tag, *first_class][element.mem_id] = element
    cards = {
        key
        for siblings in groups.values()
        if len(siblings) >= _MIN_CARDS and all(map(_is_card, siblings.values()))
        for key in siblings
    }
    for price in prices:
        price.signals["other_product"] |= any(element.mem_id in cards for element in price.ancestors)


def _is_card(element: LexborNode) -> bool:
    return element.css_first("a[href]") is not None and element.css_first("img") is not None
