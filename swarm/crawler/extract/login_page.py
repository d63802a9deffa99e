"""What a login needs to know about a response. It is read in the parser process, like any untrusted page."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final

import msgspec

from swarm.crawler.extract.forms import Form, read_forms

if TYPE_CHECKING:
    from swarm.crawler.extract.html_tree import HtmlPage
    from swarm.crawler.extract.page_data import PageData
    from swarm.crawler.extract.xml_tree import XmlPage

__all__: list[str] = []

#: The name of ``read_login_page`` for ``Parser.analyze``.
READ_LOGIN_PAGE: Final = "login_page.read_login_page"
_SUBMIT_CALL: Final = re.compile(r"\b(?:submit|requestSubmit)\s*(?:\(\s*\)|\.call\b)")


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
    #: The selector of ``--login-check`` matches.
    passes_check: bool = False


def read_login_page(pages: Sequence[tuple[HtmlPage | XmlPage, PageData]], *, check: str | None = None) -> LoginPage:
    """Read one response, and test a selector on it."""
    from swarm.crawler.extract.html_tree import HtmlPage
    from swarm.crawler.extract.page_data import absolute
    from swarm.crawler.extract.parse import is_found, records_of

    ((page, data),) = pages
    value = records_of(page, data, {"check": check})[0]["check"] if check else None
    passes_check = value is not False and is_found(value)
    if isinstance(data.json, dict | list) or not isinstance(page, HtmlPage):
        return LoginPage(texts=_group(_list_values(data.json or data.source)), passes_check=passes_check)
    targets = (node.attributes.get("href") or node.attributes.get("action") for node in page.elements("a, form"))
    scripts = [node.attributes.get("onload") or node.text() for node in page.elements("script, body[onload]")]
    return LoginPage(
        texts=_group(_list_texts(page)),
        forms=read_forms(data.source),
        base_url=data.base_url,
        links=[absolute(target, data.base_url) for target in targets if target],
        has_submit_call=any(map(_SUBMIT_CALL.search, scripts)),
        passes_check=passes_check,
    )


def _group(texts: Iterator[tuple[str, str]]) -> dict[str, list[str]]:
    groups: dict[str, list[str]] = {}
    for place, text in texts:
        groups.setdefault(place, []).append(text)
    return groups


def _list_texts(page: HtmlPage) -> Iterator[tuple[str, str]]:
    from swarm.crawler.extract.visible_text import is_hidden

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
