"""URL patterns. Pages with the same pattern are *siblings*, and are expected to behave alike. Patterns are stored."""

from __future__ import annotations

import re
from typing import Final

#: Up to this many affected pages can be a coincidence.
FEW_PAGES: Final = 4

#: A path segment that identifies a single item, such as ``a-light-in-the-attic_1000``.
_ITEM_SLUG: Final = re.compile(r".*\d.*|.{25,}|(?:[^_-]+[_-]){3,}.*")
_QUERY_DIRECTORY: Final = re.compile(r"=/?([^&/=]+)/")
_WORD: Final = re.compile(r"[a-zA-Z_/]{1,20}")


def url_pattern(url: str) -> str:
    """Return a pattern that the URLs of similar pages share, such as ``shop.example/products/*``."""
    head, _, query = url.partition("?")
    _, _, host, *parts = head.split("/")
    slash = "/" if parts and not parts[-1] else ""
    *directories, last = [part for part in parts if part] or [""]
    stem, dot, extension = last.rpartition(".")
    name = "*" if directories else _top_level_pattern(stem or last)
    path = [*("*" if _ITEM_SLUG.fullmatch(part) else part for part in directories), name]
    return "/".join([host, *path]) + (f".{extension}" if stem and dot else slash) + _query_pattern(query)


def sibling_pattern(url: str) -> str:
    """Return a URL's pattern, with the directory of any path in its query, as in ``?title=Special:Log/Tea``."""
    directories = _QUERY_DIRECTORY.findall(url.partition("?")[2])
    return " ".join([url_pattern(url), *(name for name in directories if not _ITEM_SLUG.fullmatch(name))])


def _query_pattern(query: str) -> str:
    parameters = sorted(
        f"{key}={value}" if _WORD.fullmatch(value) else key
        for key, _, value in (part.partition("=") for part in query.split("&") if part)
    )
    return f"?{'&'.join(parameters)}" if parameters else ""


def _top_level_pattern(name: str) -> str:
    """Classify a top-level path segment. Items tend to have longer names than categories."""
    if name.isdigit():
        return "0"
    return "*-*" if re.search(r"[\d_-]", name) else "*"


def is_top_level(pattern: str) -> bool:
    """Return whether a pattern has no directory, so that its pages need not be alike."""
    return "/" not in pattern.partition("?")[0].partition("/")[2].rstrip("/")


def is_unrelated(pattern: str) -> bool:
    """Return whether a pattern is that of top-level words, such as ``/about`` and ``/account``."""
    return pattern.partition("/")[2] in ("*", "*/")
