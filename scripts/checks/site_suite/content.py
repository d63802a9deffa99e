"""Deterministic sample content."""

from __future__ import annotations

import itertools
import random
from datetime import UTC, datetime, timedelta

COLORS = ("Amber", "Black", "Green", "Silver", "White")
MATERIALS = ("bamboo", "clay", "copper", "glass", "iron")
PRODUCTS = ("bowl", "caddy", "cup", "jar", "jug", "kettle", "scoop", "strainer", "teapot", "tray")


def make_titles(count: int) -> list[str]:
    """Return distinct titles such as "Amber clay teapot"."""
    titles = [" ".join(words) for words in itertools.product(COLORS, MATERIALS, PRODUCTS)]
    return random.Random(0).sample(titles, count)


def make_text(title: str) -> str:
    rng = random.Random(title)
    return f"The {title.lower()} weighs {rng.randrange(50, 900)} grams and comes with a {rng.choice(PRODUCTS)}."


def make_date(index: int) -> datetime:
    return datetime(2022, 1, 3, 12, tzinfo=UTC) + timedelta(weeks=index)
