"""Which required fields a page didn't have, as its result says it: ``nothing found for price, sku``."""

from __future__ import annotations

from collections.abc import Container, Iterable
from typing import Final

__all__ = ["missing_in", "say_missing"]

_PREFIX: Final = "nothing found for "


def say_missing(required: Iterable[str], found: Container[str]) -> str:
    """The sentence; empty where all were found."""
    missing = [name for name in required if name not in found]
    return _PREFIX + ", ".join(missing) if missing else ""


def missing_in(detail: str, required: Iterable[str]) -> list[str]:
    """The fields that such a sentence names; none where it is another one. Names may have commas in them."""
    if not detail.startswith(_PREFIX):
        return []
    rest, missing = f"{detail.removeprefix(_PREFIX)}, ", []
    for name in required:
        if rest.startswith(f"{name}, "):
            missing.append(name)
            rest = rest.removeprefix(f"{name}, ")
    return missing
