"""The choice of options that leave out pages of other kinds than the example's.

The first option that tells the sampled pages apart is chosen:

1. ``each``, with the class names or IDs around the example's values;
2. ``extract_from``, with the pattern of the example's URL;
3. ``each``, with names from the rest of the example's page.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any, Final
from urllib.parse import urlsplit

from swarm.apps.crawler.extract.learning.findings import PageKinds
from swarm.apps.crawler.extract.required import format_page_condition
from swarm.apps.crawler.links.scope import matches

_YEAR: Final = re.compile(r"(?:19|20)\d\d")


def choose_kind_options(kind: PageKinds, unvisited: Sequence[str]) -> dict[str, Any]:
    """Return ``each`` or ``extract_from``, or nothing if the pages need no telling apart or allow none.

    Args:
        kind: The result of ``describe_kind``.
        unvisited: Links to parts of the site that were not sampled.
    """
    if not kind["unwanted"]:
        return {}
    if kind["markers"]:
        return {"each": format_page_condition(kind["markers"])}
    for globs in _propose_globs(kind["same"], unvisited):
        if all(matches(url, globs) for url in kind["same"]) and not any(matches(url, globs) for url in kind["other"]):
            return {"extract_from": list(globs)}
    return {"each": format_page_condition(kind["hints"])} if kind["hints"] else {}


def select_related(urls: Sequence[str], template: Sequence[int]) -> list[str]:
    """Return the URLs that have the constant parts of a template's URLs. ``template`` has indexes, beginning with 0."""
    parts = [re.split("[/?&=#]", _generalize(url.split("/", 3)[-1].rstrip("/"))) for url in urls]
    own = parts[0]
    alike = [parts[index] for index in template[1:] if len(parts[index]) == len(own)] or [[*own[:-1], ""]]
    constant = [index for index, part in enumerate(own) if all(other[index] == part for other in alike)]
    return [
        url
        for url, other in zip(urls, parts, strict=True)
        if constant and len(other) == len(own) and all(other[index] == own[index] for index in constant)
    ]


def _propose_globs(same: Sequence[str], unvisited: Sequence[str]) -> Iterator[tuple[str, ...]]:
    """Yield globs for URLs like the first, widest first, because other sections may have such pages too."""
    depth = len(_split_path(same[0]))
    if depth > 1 and all(_YEAR.fullmatch(_split_path(url)[0]) for url in same):  # all years are one section
        yield tuple(f"/{century}*" + "/*" * (depth - 1) for century in ("19", "20"))
    if depth > 1:
        yield ("/*" * depth,)
        paths = [path for path in map(_split_path, (*same, *unvisited)) if len(path) == depth]
        yield tuple(dict.fromkeys(_generalize(f"/{path[0]}/*") for path in paths))
    elif len(same) > 1:  # otherwise, the glob could match nothing but the example
        yield (_generalize("/" + same[0].split("/", 3)[-1]),)


def _split_path(url: str) -> list[str]:
    return urlsplit(url).path.strip("/").split("/")


def _generalize(path: str) -> str:
    return re.sub(r"\d+", "*", path)
