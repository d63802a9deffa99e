"""Rewriting of the links between saved pages."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Mapping
from typing import Final
from urllib.parse import quote

from swarm.crawler.links.scope import clean_url
from swarm.errors import MalformedInput
from swarm.urls.canonical import route_of

__all__: list[str] = []

#: Code and escapes are matched so that they are skipped. A parser would not preserve the rest of the text.
_TOKEN: Final = re.compile(
    r"""
    ^(?:[ >]|[-*+][ ]|\d+[.)][ ])*+ (?P<fence>`{3,}+(?![^\n]*`)|~{3,}+) (?s:.*?) (?:^[ >]*+(?P=fence)[`~]*+[ ]*+$|\Z)
    | \\.
    | (?P<ticks>`++) (?:.{0,1000}?(?<!`)(?P=ticks)(?!`))?  # the limit keeps the search linear
    | \]\( (?P<link>https?://(?:\\.|[^\s()\\]|\([^\s()]*+\))++) \)
    | <(?P<autolink>https?://[^\s<>]++)>
    """,
    re.IGNORECASE | re.MULTILINE | re.VERBOSE,
)
_ESCAPED: Final = re.compile(r"\\([^\w\s]|_)|(&)amp;")
_MARKUP: Final = re.compile(r"[][()*_`|\\]")


def to_key(url: str) -> str:
    """Return the form in which URLs are compared."""
    try:
        return clean_url(url)
    except MalformedInput:
        return url


def rewrite_links(text: str, path: str, paths: Mapping[str, str]) -> str:
    """Make the links in the file at ``path`` relative if they lead to saved pages. ``paths`` are by ``to_key``."""

    def find_target(url: str) -> str | None:
        if (target := paths.get(key := to_key(url))) is None:
            return None
        fragment = "" if route_of(key) else quote("".join(url.partition("#")[1:]), safe="#%/:=?,+@")
        return posixpath.relpath(f"/{target}", posixpath.dirname(f"/{path}")) + fragment

    def rewrite(match: re.Match[str]) -> str:
        if match["link"] and (target := find_target(_ESCAPED.sub(r"\1\2", match["link"]))):
            return f"]({target})"
        if match["autolink"] and (target := find_target(match["autolink"])):
            return "[{}]({})".format(_MARKUP.sub(r"\\\g<0>", match["autolink"]), target)
        return match[0]

    return _TOKEN.sub(rewrite, text)
