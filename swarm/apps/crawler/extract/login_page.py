"""What a login needs to know about a response. It is read in the parser process, like any untrusted page."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator, Sequence
from enum import StrEnum
from typing import TYPE_CHECKING, Any, Final

import msgspec

from swarm.apps.crawler.extract.actions import is_logout_url
from swarm.apps.crawler.extract.forms import Form, read_forms
from swarm.content.login import is_login_url

if TYPE_CHECKING:
    from selectolax.lexbor import LexborNode

    from swarm.apps.crawler.extract.html_tree import HtmlPage
    from swarm.apps.crawler.extract.page_data import PageData
    from swarm.apps.crawler.extract.xml_tree import XmlPage

_DIGITS: Final = re.compile(r"\d+")
_SUBMIT_CALL: Final = re.compile(r"\b(?:submit|requestSubmit)\s*(?:\(\s*\)|\.call\b)")


class Mark(StrEnum):
    """A feature of a page that is evidence of a login if guests do not get it."""

    #: The selector of ``--login-check`` matches.
    CHECK = "check"
    LOGOUT_LINK = "logout_link"
    NO_LOGIN_LINK = "no_login_link"
    #: Every page has this mark, so it counts only if the page is closed to guests.
    OPEN = "open"


class PageMarks(msgspec.Struct, frozen=True, kw_only=True):
    """What a worker needs to know about a page to tell whether the session has ended."""

    has_evidence: bool = False
    #: A digest of the elements around the first link to the login page, or empty if there is no such link.
    login_place: str = ""
    #: A digest of the body's children.
    layout: str = ""


class LoginPage(msgspec.Struct, frozen=True, kw_only=True):
    """A parsed response."""

    #: The visible texts by their place: the tags and classes of the enclosing elements, or the keys in JSON.
    texts: dict[str, list[str]] = {}
    forms: list[Form] = []
    base_url: str = ""
    #: The absolute targets of its links and forms.
    links: list[str] = []
    #: A script submits a form.
    has_submit_call: bool = False
    marks: frozenset[Mark] = frozenset()
    #: As in ``PageMarks``.
    login_place: str = ""


def read_login_page(
    pages: Sequence[tuple[HtmlPage | XmlPage, PageData]], *, check: str | None = None, login_url: str = ""
) -> LoginPage:
    """Read one response, and test a selector on it."""
    ((page, data),) = pages
    marks, login_place = _list_marks(page, data, check, login_url)
    if (html := _as_html(page, data)) is None:
        return LoginPage(texts=_group(_list_values(data.json or data.source)), marks=marks)
    scripts = [node.attributes.get("onload") or node.text() for node in html.elements("script, body[onload]")]
    return LoginPage(
        texts=_group(_list_texts(html)),
        forms=read_forms(data.source),
        base_url=data.base_url,
        links=[url for url, _ in _list_links(html, data)],
        has_submit_call=any(map(_SUBMIT_CALL.search, scripts)),
        marks=marks,
        login_place=login_place,
    )


def read_marks(
    pages: Sequence[tuple[HtmlPage | XmlPage, PageData]], *, mark: str, check: str | None, login_url: str
) -> PageMarks:
    """Look for the evidence of a login in one response. ``mark`` is a ``Mark``, or the digest of a text."""
    ((page, data),) = pages
    marks, login_place = _list_marks(page, data, check, login_url)
    html = _as_html(page, data)
    has_evidence = mark in marks
    if mark not in tuple(Mark):
        texts = _list_values(data.json or data.source) if html is None else _list_texts(html)
        has_evidence = any(hash_text(place, text) == mark for place, text in texts)
    children = () if html is None else html.elements("body > *")
    layout = hash_text(*sorted({_describe(child) for child in children}))
    return PageMarks(has_evidence=has_evidence, login_place=login_place, layout=layout)


def hash_text(*parts: str) -> str:
    """Return a short digest of some strings."""
    return hashlib.blake2b("\n".join(parts).encode(errors="replace"), digest_size=8).hexdigest()


def _as_html(page: HtmlPage | XmlPage, data: PageData) -> HtmlPage | None:
    from swarm.apps.crawler.extract.html_tree import HtmlPage

    return page if isinstance(page, HtmlPage) and not isinstance(data.json, dict | list) else None


def _list_marks(
    page: HtmlPage | XmlPage, data: PageData, check: str | None, login_url: str
) -> tuple[frozenset[Mark], str]:
    """Return a page's marks, and the place of its first link to the login page."""
    from swarm.apps.crawler.extract.parse import is_found, records_of

    marks = {Mark.OPEN}
    value = records_of(page, data, {"check": check})[0]["check"] if check else None
    if value is not False and is_found(value):
        marks.add(Mark.CHECK)
    html = _as_html(page, data)
    links = [] if html is None else _list_links(html, data)
    if any(url.count("/") > 2 and is_logout_url(url) for url, _ in links):
        marks.add(Mark.LOGOUT_LINK)
    login_link = next((node for url, node in links if _leads_to(url, login_url)), None)
    if login_link is None:
        return frozenset({*marks, Mark.NO_LOGIN_LINK}), ""
    path = []
    while login_link is not None and login_link.tag != "body":
        path.append(_describe(login_link))
        login_link = login_link.parent
    return frozenset(marks), hash_text(*path)


def _leads_to(url: str, login_url: str) -> bool:
    """Return whether a link leads to the login page, with any further parameters. The home page does not count."""
    location, _, query = url.partition("#")[0].partition("?")
    login_location, _, login_query = login_url.partition("?")
    if location.rstrip("/") != login_location.rstrip("/"):
        return False
    if login_query and not is_login_url(login_location):
        return login_query.partition("&")[0] in query.split("&")
    return location.rstrip("/").count("/") > 2


def _list_links(page: HtmlPage, data: PageData) -> list[tuple[str, LexborNode]]:
    from swarm.apps.crawler.extract.page_data import absolute

    nodes = ((node.attributes.get("href") or node.attributes.get("action"), node) for node in page.elements("a, form"))
    return [(absolute(target, data.base_url), node) for target, node in nodes if target]


def _describe(node: LexborNode) -> str:
    return _DIGITS.sub("", f"{node.tag}.{node.attributes.get('class') or ''}")


def _group(texts: Iterator[tuple[str, str]]) -> dict[str, list[str]]:
    groups: dict[str, list[str]] = {}
    for place, text in texts:
        groups.setdefault(place, []).append(text)
    return groups


def _list_texts(page: HtmlPage) -> Iterator[tuple[str, str]]:
    from swarm.apps.crawler.extract.visible_text import is_hidden

    pending = [(body, "") for body in page.elements("body")]
    while pending:
        node, parent = pending.pop()
        name = f"{node.tag}.{node.attributes.get('class') or ''}"
        if text := " ".join(node.text(deep=False).split()):
            yield f"{parent}>{name}", text
        pending += reversed([(child, name) for child in node.iter() if child.is_element_node and not is_hidden(child)])


def _list_values(document: Any) -> Iterator[tuple[str, str]]:
    pending = [("", document)]
    while pending:
        path, value = pending.pop()
        if isinstance(value, dict):
            pending += [(f"{path}.{key}", child) for key, child in value.items()]
        elif isinstance(value, list):
            pending += [(path, child) for child in value]
        else:
            yield path, str(value)
