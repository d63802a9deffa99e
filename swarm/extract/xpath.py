"""XPath in a tree of libxml2, with parsel's functions and prefixes."""

from __future__ import annotations

import re
from typing import Final

from parsel import Selector as Node

from swarm.extract.errors import ExtractionError
from swarm.extract.selectors import Selector, unreadable

__all__ = ["NOT_XML", "check_xpath", "first_of", "nodes_of"]

#: Characters that libxml2 can't hold.
NOT_XML: Final = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")
#: Prefixes that parsel binds itself.
_OWN_PREFIXES: Final = frozenset({"re", "set"})
_PREFIX: Final = re.compile(r"""(?:"[^"]*"|'[^']*')|(?<![\w.-])([^\W\d][\w.-]*):(?=[^\W\d]|\*)""")


def nodes_of(part: Node, xpath: str, selector: Selector, name: str) -> list[Node]:
    """All that an XPath finds in a tree of libxml2.

    Raises:
        MalformedInput: it can't be read.
    """
    if not xpath:
        raise ExtractionError(
            f"selector {name!r} ({selector.text[:200]}) is not supported in XML or in a template; use XPath",
            reason="bad_spec",
        )
    unbound = {found[1] for found in _PREFIX.finditer(xpath) if found[1]} - set(part.namespaces) - _OWN_PREFIXES
    try:
        return part.xpath(xpath, namespaces={prefix: f"unbound:{prefix}" for prefix in unbound})
    except (ValueError, RecursionError) as fault:
        raise unreadable(name, selector.text, fault) from fault


def first_of(part: Node, xpath: str, selector: Selector, name: str) -> str | None:
    """The first that an XPath finds in a tree of libxml2, as text.

    Raises:
        MalformedInput: it can't be read.
    """
    found = nodes_of(part, xpath, selector, name)
    if not found:
        return None
    value = found[0].root
    if isinstance(value, float) and value.is_integer():
        return str(int(value))
    if selector.gives_text and isinstance(value, str):
        return next((text for node in found if (text := node.get()).strip()), value)
    return str(found[0].get())


def check_xpath(selector: Selector, name: str) -> None:
    """Find out whether libxml2 can read a selector.

    Raises:
        MalformedInput: it can't.
    """
    if selector.html:
        nodes_of(Node(text="<html></html>", type="html"), selector.html, selector, name)
