"""The selectors of ``next`` and ``next_param``, which may also read a response's headers."""

from __future__ import annotations

import re
from typing import Final

from swarm.errors import MalformedInput

_HEADER: Final = re.compile(r"\s*headers:\s*([\w-]+)(?=\s|$)")
_JSON_PATH: Final = re.compile(r"""\s*json:\s*((?:(?:\w+|"[^"]*")\.?)*)""")


def translate_header(text: str) -> str | None:
    """Return ``headers:NAME`` as a query on a JSON object of the headers, or None for any other selector."""
    match = _HEADER.match(text)
    return f'json:"{match[1].lower()}"{text[match.end() :]}' if match else None


def read_json_path(text: str) -> list[str]:
    """Return the keys with which a ``json:`` selector starts."""
    match = _JSON_PATH.match(text)
    return [key.strip('"') for key in re.findall(r'\w+|"[^"]*"', match[1])] if match else []


def read_bare_path(text: str) -> list[str]:
    """Return the keys of a selector that may be a JSON path without its ``json:`` prefix."""
    return text.split(".") if re.fullmatch(r"\w+(\.\w+)*", text) else []


def parse_link_selector(text: str) -> str:
    """Return a selector that gives a URL. One that matches an element gets its ``href``."""
    from swarm.apps.crawler.extract.fields import read_field, split_embedded
    from swarm.apps.crawler.extract.parse import check_selectors

    if embedded := split_embedded(text):
        return f"{embedded[0]} css:{parse_link_selector(embedded[1])}"
    field = read_field("link", translate_header(text) or text)
    if field.is_list:
        raise ValueError("must select one link, so all: cannot be used")
    selector = field.selector
    if selector is None or field.steps or selector.attribute or selector.gives_text:
        return text
    if "," in text and selector.html:  # a pseudo-element would apply only to the last selector of a group
        return f"({selector.html})/@href"
    try:
        check_selectors({"link": f"{text}::attr(href)"})
    except MalformedInput:
        return f"({text})/@href"
    return f"{text}::attr(href)"
