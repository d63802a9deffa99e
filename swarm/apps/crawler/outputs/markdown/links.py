"""Rewriting of the links between saved pages."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Mapping
from typing import Final
from urllib.parse import quote, unquote

from swarm.apps.crawler.links.scope import clean_url
from swarm.errors import MalformedInput
from swarm.system.net.urls import route_of, sort_parameters

#: The markers of the quotations and lists around a line.
CONTAINERS: Final = r"(?:[ >]|[-*+][ ]|\d+[.)][ ])*+"
FENCED_CODE: Final = (
    rf"^{CONTAINERS}" + r"(?P<fence>`{3,}+(?![^\n]*`)|~{3,}+)(?s:.*?)(?:^[ >]*+(?P=fence)[`~]*+[ ]*+$|\Z)"
)
#: Code and escapes are matched so that they are skipped. A parser would not preserve the rest of the text.
_TOKEN: Final = re.compile(
    FENCED_CODE
    + r"""
    | \\.
    | (?P<ticks>`++) (?:.{0,1000}?(?<!`)(?P=ticks)(?!`))?  # the limit keeps the search linear
    | \]\( (?P<link>https?://(?:\\.|[^\s()\\]|\([^\s()]*+\))++) \)
    | \]\(< (?P<spaced>https?://(?:\\.|[^\n<>\\])++) >\)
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


def find_path(key: str, paths: Mapping[str, str]) -> str | None:
    """Return the path of a saved page. A crawl fetches a URL in only one order of its parameters."""
    return paths.get(key) or paths.get(sort_parameters(key))


def list_fragments(text: str) -> Iterator[tuple[str, str]]:
    """Yield the key and the fragment of each link that has one. Browsers try a fragment both as it is and decoded."""
    for match in _TOKEN.finditer(text):
        url = _read_url(match)
        if (fragment := url.partition("#")[2]) and not route_of(key := to_key(url)):
            yield from ((key, name) for name in {fragment, unquote(fragment)})


def _read_url(token: re.Match[str]) -> str:
    return token["autolink"] or _ESCAPED.sub(r"\1\2", token["link"] or token["spaced"] or "")


def rewrite_links(text: str, path: str, paths: Mapping[str, str]) -> str:
    """Make the links in the file at ``path`` relative if they lead to saved pages. ``paths`` are by ``to_key``."""

    def find_target(url: str) -> str | None:
        if (target := find_path(key := to_key(url), paths)) is None:
            return None
        fragment = "" if route_of(key) else quote("".join(url.partition("#")[1:]), safe="#%/:=?,+@")
        return posixpath.relpath(f"/{target}", posixpath.dirname(f"/{path}")) + fragment

    def rewrite(match: re.Match[str]) -> str:
        if not (url := _read_url(match)) or (target := find_target(url)) is None:
            return match[0]
        if match["autolink"]:
            return "[{}]({})".format(_MARKUP.sub(r"\\\g<0>", url), target)
        return f"]({target})"

    return _TOKEN.sub(rewrite, text)
