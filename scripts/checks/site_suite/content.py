"""Deterministic sample content."""

from __future__ import annotations

import itertools
import random
from datetime import UTC, datetime, timedelta
from typing import TypedDict

COLORS = ("Amber", "Black", "Green", "Silver", "White")
MATERIALS = ("bamboo", "clay", "copper", "glass", "iron")
PRODUCTS = ("bowl", "caddy", "cup", "jar", "jug", "kettle", "scoop", "strainer", "teapot", "tray")
AUTHORS = ("Ann Lee", "Bo Chen", "Zoë O'Neill")
PASSWORD = "correct horse & bättery"  # noqa: S105 -- of throwaway sites
BOX_TEXT = "Never fill it above the mark, and never put it on an open flame."
PARAGRAPHS = (
    "{text} We used it every morning for a month, in a kitchen with hard water and little space. It kept its colour,"
    " and nothing came loose. The handle stays cool, although the rim needs a minute before you can touch it.",
    "Caring for the {name} takes little effort. Rinse it in warm water, dry it with a soft cloth, and leave it open"
    " overnight. Soap is rarely necessary, and a dishwasher will dull the surface within a few weeks.",
    "Would we buy the {name} again? Probably, because the cheaper models that we tried were either too small or badly"
    " finished. If you make tea for more than four people, however, you should look for a larger size.",
)


class Item(TypedDict):
    """A record that a site can publish as a product, post, issue or table row."""

    number: int
    title: str
    material: str
    author: str
    date: str
    price: float
    sku: str
    paragraphs: list[str]


def make_titles(count: int) -> list[str]:
    """Return distinct titles such as "Amber clay teapot"."""
    titles = [" ".join(words) for words in itertools.product(COLORS, MATERIALS, PRODUCTS)]
    return random.Random(0).sample(titles, count)


def make_text(title: str) -> str:
    rng = random.Random(title)
    return f"The {title.lower()} weighs {rng.randrange(50, 900)} grams and comes with a {rng.choice(PRODUCTS)}."


def make_date(index: int) -> datetime:
    return datetime(2022, 1, 3, 12, tzinfo=UTC) + timedelta(weeks=index)


def make_items(count: int) -> list[Item]:
    return [
        Item(
            number=number,
            title=title,
            material=title.split()[1],
            author=AUTHORS[number % len(AUTHORS)],
            date=f"{make_date(number):%F}",
            price=round(4.5 + number * 23.37, 2),
            sku=f"K-{1000 + number}",
            paragraphs=[paragraph.format(text=make_text(title), name=title.lower()) for paragraph in PARAGRAPHS],
        )
        for number, title in enumerate(make_titles(count), 1)
    ]


def make_manual_page(item: Item, box: str) -> str:
    """Return Markdown with code, a box and a table. `box` is the generator's syntax for a box around `{}`."""
    first, second, third = item["paragraphs"]
    code = f'```python\nitem = find("{item["sku"]}")\nitem.rinse()\n```'
    table = f"| Part | Price |\n| --- | --- |\n| {item['sku']} | {item['price']} |\n| {item['sku']}-L | 2.5 |"
    return "\n\n".join([f"# {item['title']}", first, code, second, box.format(BOX_TEXT), third, table])


#: With 10 or 20 items per page, the last page has only one.
ITEMS = make_items(61)
