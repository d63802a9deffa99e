"""XPath evaluation with libxml2, including parsel's functions and prefixes."""

from __future__ import annotations

import re
from typing import Final

from parsel import Selector as Node

from swarm.apps.crawler.extract.errors import ExtractionError
from swarm.apps.crawler.extract.selectors import Selector, selector_error

#: Characters that libxml2 rejects.
NOT_XML: Final = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")
#: Prefixes that parsel binds itself.
_PARSEL_PREFIXES: Final = frozenset({"re", "set"})
_PREFIX: Final = re.compile(r"""(?:"[^"]*"|'[^']*')|(?<![\w.-])([^\W\d][\w.-]*):(?=[^\W\d]|\*)""")


def nodes_of(part: Node, xpath: str, selector: Selector, name: str) -> list[Node]:
    """Return all matches of an XPath.

    Raises:
        MalformedInput: The XPath is invalid.
    """
    if not xpath:
        raise ExtractionError(
            f"selector {name!r} ({selector.text[:200]}) is not supported in XML or in a template; use XPath",
            reason="bad_spec",
        )
    unbound = {match[1] for match in _PREFIX.finditer(xpath) if match[1]} - set(part.namespaces) - _PARSEL_PREFIXES
    try:
        return part.xpath(xpath, namespaces={prefix: f"unbound:{prefix}" for prefix in unbound})
    except (ValueError, RecursionError) as exc:
        raise selector_error(name, selector.text, exc) from exc


def first_of(part: Node, xpath: str, selector: Selector, name: str) -> str | None:
    """Return the first match of an XPath as a string.

    Raises:
        MalformedInput: The XPath is invalid.
    """
    nodes = nodes_of(part, xpath, selector, name)
    if not nodes:
        return None
    value = nodes[0].root
    if selector.gives_text and isinstance(value, str):
        return next((text for node in nodes if (text := node.get()).strip()), value)
    return _to_string(nodes[0])


def all_of(part: Node, xpath: str, selector: Selector, name: str) -> list[str]:
    """Return all matches of an XPath as strings. Raises the same error as ``first_of``."""
    return [_to_string(node) for node in nodes_of(part, xpath, selector, name)]


def _to_string(node: Node) -> str:
    value = node.root
    return str(int(value) if isinstance(value, float) and value.is_integer() else node.get())


def check_xpath(selector: Selector, name: str) -> None:
    """Check that libxml2 accepts a selector.

    Raises:
        MalformedInput: The selector is invalid.
    """
    if selector.html:
        nodes_of(Node(text="<html></html>", type="html"), selector.html, selector, name)
