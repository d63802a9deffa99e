"""The lookup of conversions by type and by tag. Those of NumPy and pandas are loaded on first use."""

from __future__ import annotations

import functools
from typing import Final

from swarm.content.serialization.conversions import CONVERSIONS, Conversion

_OPTIONAL_PACKAGES: Final = ("numpy", "pandas")


def find_by_type(kind: type) -> Conversion | None:
    package = str(kind.__module__).partition(".")[0]
    return _index(package if package in _OPTIONAL_PACKAGES else "").get(kind)


def find_by_tag(tag: str) -> Conversion | None:
    """Return a tag's conversion, or raise ``ImportError`` if it needs a package that is not installed."""
    package = tag.partition(".")[0]
    return _index(package if package in _OPTIONAL_PACKAGES else "").get(tag)


@functools.cache
def _index(package: str) -> dict[type | str, Conversion]:
    conversions: tuple[Conversion, ...] = CONVERSIONS
    if package == "numpy":
        from swarm.content.serialization import arrays

        conversions = arrays.CONVERSIONS
    elif package == "pandas":
        from swarm.content.serialization import frames

        conversions = frames.CONVERSIONS
    index: dict[type | str, Conversion] = {}
    for conversion in conversions:
        index[conversion.kind] = conversion
        index[conversion.tag] = conversion
    return index
