"""The URLs that a page leads to without a link: the targets of refreshes, and literal assignments to ``location``."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from swarm.crawler.extract.actions import is_action_label

if TYPE_CHECKING:
    from selectolax.lexbor import LexborNode

    from swarm.crawler.extract.html_tree import HtmlPage

__all__: list[str] = []

#: The ``type`` of a script that is executed, unlike JSON or a template.
SCRIPT_TYPE: Final = re.compile(r"|module|.*(?:script|babel).*", re.IGNORECASE)
_HANDLERS: Final = '[onclick*="location"], body[onload*="location"], a[href^="javascript:" i][href*="location"]'
#: Comments, strings and declarations are matched too, so that nothing inside them is taken for an assignment.
_TOKEN: Final = re.compile(
    r"""
    (?:setTimeout\(\s*+["'])?
    (?<![\w$.])(?:(?:window|document|self|top|parent)\.){0,2}location
    (?P<member>\.href|\.assign|\.replace)?\s*+[=(]\s*+
    (?P<quote>["'`])(?P<url>(?:(?!(?P=quote))[^\\\n]|\\.){1,4096}+)(?P=quote)(?!\s*+[+.\[])
    | \b(?:var|let|const)\s++location\b
    | //[^\n]*+ | /\*(?s:.*?)(?:\*/|\Z)
    | "(?:[^"\\\n]|\\.)*+"? | '(?:[^'\\\n]|\\.)*+'? | `[^`]*+`?
    """,
    re.VERBOSE,
)
#: Anything else that is assigned to a bare ``location`` is more likely the name of a place.
_URL: Final = re.compile(r"[./?]\S*|\S*(?:/|\?|\.[a-z]{3,4}\b)\S*")
#: A route within the page, or the placeholder of a template.
_NOT_LITERAL: Final = re.compile(r"^#|[{<]")
_ESCAPE: Final = re.compile(r"\\(?:u00|x)([0-9a-fA-F]{2})|\\u([0-9a-cA-CefEF][0-9a-fA-F]{3})|\\(.)")
_REFRESH: Final = re.compile(r"""\s*(\d{1,9})[\d.]*+[\s;,]++(?:url\s*=\s*)?+["']?([^"']+)""", re.IGNORECASE)
#: A later refresh is how sites end an idle session.
_MAX_SESSION_DELAY_S: Final = 60


def parse_refresh(value: str, *, has_session: bool) -> str | None:
    """Return the reference in a ``Refresh`` header or a meta refresh, unless it may end a session."""
    match = _REFRESH.match(value)
    if match is None or (has_session and int(match[1]) >= _MAX_SESSION_DELAY_S):
        return None
    return match[2].strip()


def list_targets(page: HtmlPage, text: str, *, has_session: bool) -> Iterator[str]:
    """Yield the references in a page's refreshes, inline scripts and event handlers.

    Args:
        page: The parsed page.
        text: Its source.
        has_session: The crawl has credentials, so whatever looks like an action or a timeout is left out.
    """
    for meta in page.elements('meta[http-equiv="refresh" i][content]:not(noscript *)'):
        if target := parse_refresh(meta.attributes["content"] or "", has_session=has_session):
            yield target
    if "location" not in text:
        return
    for script in page.elements("script:not([src])"):
        if SCRIPT_TYPE.fullmatch(script.attributes.get("type") or ""):
            yield from _find_assignments(script.text(), has_session=has_session)
    for node in page.elements(_HANDLERS):
        if not (has_session and _is_action(node)):
            for name in ("onclick", "onload", "href"):
                yield from _find_assignments(node.attributes.get(name) or "", has_session=has_session)


def _is_action(node: LexborNode) -> bool:
    return is_action_label(node.attributes.get("value") or node.text())


def _find_assignments(code: str, *, has_session: bool) -> Iterator[str]:
    if "location" not in code or (has_session and "confirm(" in code):
        return
    for token in _TOKEN.finditer(code):
        url = _ESCAPE.sub(_unescape, token["url"] or "")
        if url and not _NOT_LITERAL.search(url) and (token["member"] or _URL.fullmatch(url)):
            yield url


def _unescape(match: re.Match[str]) -> str:
    return match[3] or chr(int(match[1] or match[2], 16))
