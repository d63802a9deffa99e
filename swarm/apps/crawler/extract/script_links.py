"""The URLs that a page leads to without a link: the targets of refreshes, and literal assignments to ``location``."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from swarm.apps.crawler.extract.actions import is_action_element

if TYPE_CHECKING:
    from swarm.apps.crawler.extract.html_tree import HtmlPage

#: The ``type`` of a script that is executed, unlike JSON or a template.
SCRIPT_TYPE: Final = re.compile(r"|module|.*?(?:script|babel).*", re.IGNORECASE | re.DOTALL)
_HANDLERS: Final = '[onclick*="location"], a[href^="javascript:" i][href*="location"]'
#: Comments, strings and declarations are matched too, so that nothing inside them is taken for an assignment.
_TOKEN: Final = re.compile(
    r"""
    (?:setTimeout\(\s*+["'])?
    (?<![\w$.])(?:(?:window|document|self|top|parent)\.){0,2}location
    (?P<member>\.href|\.assign|\.replace)?\s*+(?:=|(?P<call>\())\s*+
    (?P<quote>["'`])(?P<url>(?:(?!(?P=quote))[^\\\n]|\\.){1,4096}+)(?P=quote)(?(call)\s*+\)|(?!\s*+[+.\[]))
    | \b(?:var|let|const)\s++location\b
    | //[^\n]*+ | /\*(?s:.*?)(?:\*/|\Z)
    | "(?:[^"\\\n]|\\.)*+"? | '(?:[^'\\\n]|\\.)*+'? | `[^`]*+`?
    """,
    re.VERBOSE,
)
#: Anything else that is assigned to a bare ``location`` is more likely the name of a place.
_URL: Final = re.compile(r"(?=\S++\Z)(?:\.|.*?(?:[/?]|\.[a-z]{3,4}\b))")
#: A route within the page, or the placeholder of a template.
_NOT_LITERAL: Final = re.compile(r"^#|[{<]")
_ESCAPE: Final = re.compile(r"\\(?:u00|x)([0-9a-fA-F]{2})|\\u([0-9a-cA-CefEF][0-9a-fA-F]{3})|\\(.)")
#: A script that reads these chooses a version of the site, such as the mobile one.
_BROWSER_TEST: Final = re.compile(r"navigator\.(?:userAgent|language|userLanguage)")
_REFRESH: Final = re.compile(
    r"""\s*(\d{1,9})[\d.]*+[\s;,]++(?:url\s*=\s*)?+(?:"([^"]*)|'([^']*)|(.+))""", re.IGNORECASE
)
#: A later refresh is how sites end an idle session.
_MAX_SESSION_DELAY_S: Final = 60


class Target(Struct, frozen=True):
    """A reference in a refresh or a script.

    Attributes:
        is_action: Its element looks like an action.
        is_scripted: Nothing shows its purpose. It may be a timeout, or belong to a button that deletes something.
        is_nofollow: Its element has ``rel=nofollow``, or it is meant only for some browsers.
    """

    href: str
    is_action: bool = False
    is_scripted: bool = False
    is_nofollow: bool = False


def parse_refresh(value: str) -> Target | None:
    """Return the target of a ``Refresh`` header or a meta refresh, if it has one."""
    match = _REFRESH.match(value)
    if match is None or not (href := (match[2] or match[3] or match[4] or "").strip()):
        return None
    return Target(href, is_scripted=int(match[1]) >= _MAX_SESSION_DELAY_S)


def list_targets(page: HtmlPage, text: str) -> Iterator[Target]:
    """Yield the targets of a page's refreshes, inline scripts and event handlers. ``text`` is its source."""
    for meta in page.elements('meta[http-equiv="refresh" i][content]:not(noscript *)'):
        if target := parse_refresh(meta.attributes["content"] or ""):
            yield target
    if "location" not in text:
        return
    for code in _list_scripts(page):
        is_nofollow = _BROWSER_TEST.search(code) is not None
        for href in _find_assignments(code):
            yield Target(href, is_scripted=True, is_nofollow=is_nofollow)
    for node in page.elements(_HANDLERS):
        attributes = node.attributes
        is_action = is_action_element(node)
        is_nofollow = "nofollow" in (attributes.get("rel") or "").lower().split()
        for name in ("onclick", "href"):
            for href in _find_assignments(attributes.get(name) or ""):
                yield Target(href, is_action=is_action, is_nofollow=is_nofollow)


def _list_scripts(page: HtmlPage) -> Iterator[str]:
    for script in page.elements("script:not([src])"):
        if SCRIPT_TYPE.fullmatch(script.attributes.get("type") or ""):
            yield script.text()
    for body in page.elements("body[onload]"):
        yield body.attributes["onload"] or ""


def _find_assignments(code: str) -> Iterator[str]:
    if "location" not in code:
        return
    for token in _TOKEN.finditer(code):
        url = _ESCAPE.sub(_unescape, token["url"] or "")
        if url and not _NOT_LITERAL.search(url) and (token["member"] or _URL.match(url)):
            yield url


def _unescape(match: re.Match[str]) -> str:
    return match[3] or chr(int(match[1] or match[2], 16))
