"""The grouping of pages by the template that produced them.

A page's *shape* is the set of names in its markup, such as ``div``, ``div.price`` and ``form#cart``. It is read from
the source in linear time, so it needs no parser process, and it does not depend on the nesting or order of elements.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence, Set
from typing import Final

#: Pages have one template if they share this part of their names, apart from those that every page has.
MIN_SIMILARITY: Final = 0.5

_TAG: Final = re.compile(
    r"<(head|script|style|svg)[\s>].*?(?:</\1|<body|\Z)|<!--.*?(?:-->|\Z)|<([a-z][\w-]*+)([^<>]*)",
    re.IGNORECASE | re.DOTALL,
)
_ATTRIBUTE: Final = re.compile(r"""\s(class|id)=(?:"([^"]*)|'([^']*)|(\S*))""", re.IGNORECASE)
_NUMBER: Final = re.compile(r"\d+")


def count_names(html: str) -> Counter[str]:
    """Count the names in a page's markup. Numbers in them become 0, because they identify an item."""
    names: Counter[str] = Counter()
    for (_, tag, attributes), count in Counter(_TAG.findall(html)).items():
        if tag := tag.lower():
            names[tag] += count
        for attribute, *values in _ATTRIBUTE.findall(attributes):
            mark = "#" if attribute.lower() == "id" else "."
            for name in _NUMBER.sub("0", "".join(values)).split():
                names[tag + mark + name] += count
    return names


def group_pages(pages: Sequence[Mapping[str, int]]) -> list[list[int]]:
    """Return the indexes of each template's pages, given their names. The first template is that of the first page."""
    shapes = [{*names, *(f"{name}+" for name in names if _is_listed(name, names[name]))} for names in pages]
    frame = find_shared_names(shapes)
    own = [shape - frame for shape in shapes]
    groups: list[list[int]] = []
    for index, shape in enumerate(own):
        scores = [sum(compare_shapes(shape, own[other]) for other in group) / len(group) for group in groups]
        if max(scores, default=0) >= MIN_SIMILARITY:
            groups[scores.index(max(scores))].append(index)
        else:
            groups.append([index])
    return groups


def find_shared_names(pages: Sequence[Iterable[str]]) -> set[str]:
    """Return the names that every page has."""
    return set(pages[0]).intersection(*pages) if pages else set()


def _is_listed(name: str, count: int) -> bool:
    """Return whether a class is repeated, which tells a list from its items. Any text repeats plain tags."""
    return count > 2 and "." in name


def compare_shapes(first: Set[object], second: Set[object]) -> float:
    """Return the share of two pages' names or paths that both have."""
    return len(first & second) / len(first | second) if first or second else 1.0
