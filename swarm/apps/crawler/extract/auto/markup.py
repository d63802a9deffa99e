"""Structured data in a page's markup: meta tags, and schema.org items from JSON-LD and microdata."""

from __future__ import annotations

from typing import Any, Final

from selectolax.lexbor import LexborNode

from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.nodes import iter_lineage

Item = dict[str, Any]

#: The attribute that holds a microdata property's value, by element. ``content`` takes precedence on any element.
_VALUE_ATTRIBUTES: Final = {
    **dict.fromkeys(("a", "area", "link"), "href"),
    **dict.fromkeys(("audio", "embed", "iframe", "img", "source", "video"), "src"),
    **dict.fromkeys(("data", "input", "meter"), "value"),
    "time": "datetime",
}


def read_meta(page: HtmlPage) -> dict[str, str]:
    """Return the first non-empty content of each meta tag, by lowercase ``property`` or ``name``."""
    meta: dict[str, str] = {}
    for element in page.elements("meta[content]"):
        attributes = element.attributes
        if content := " ".join((attributes["content"] or "").split()):
            for name in filter(None, (attributes.get("property"), attributes.get("name"))):
                meta.setdefault(name.strip().lower(), content)
    return meta


def read_microdata(page: HtmlPage, *types: str) -> list[Item]:
    """Return the microdata items of these schema.org types, nested ones included, in document order.

    An item resembles a JSON-LD node, so ``get_values`` and ``get_text`` read both. ``@element`` is its element, and
    each property is a list of nested items and elements, whose text is read only on demand.
    """
    css = ", ".join(f'[itemtype$="/{name}" i], [itemtype$="/{name}/" i]' for name in types)
    items: dict[int, Item] = {}
    scopes = page.elements(f":is({css})")  # a plain list returns an element once per matching selector
    for scope in scopes:
        if scope.mem_id not in items:
            _read_scope(scope, items)
    return [items[scope.mem_id] for scope in scopes]


def _read_scope(scope: LexborNode, items: dict[int, Item]) -> None:
    """Add an item and the items inside it to ``items``, by the ``mem_id`` of their elements."""
    for element in scope.css(":is([itemprop], [itemscope], [itemtype])"):
        attributes = element.attributes
        value: Item | LexborNode = element
        if "itemscope" in attributes or "itemtype" in attributes:
            item_type = (attributes.get("itemtype") or "").rstrip("/").rpartition("/")[2]
            value = items[element.mem_id] = {"@type": item_type, "@element": element}
        if element.mem_id != scope.mem_id and (names := attributes.get("itemprop")):
            owner = next(outer for outer in iter_lineage(element.parent) if outer.mem_id in items)
            for name in names.split():
                if not name.startswith("@"):
                    items[owner.mem_id].setdefault(name, []).append(value)


def get_values(item: Any, name: str) -> list[Any]:
    """Return the values of an item's property as a list, which is empty if ``item`` is not an item."""
    value = item.get(name) if isinstance(item, dict) else None
    return [entry for entry in (value if isinstance(value, list) else [value]) if entry is not None]


def get_text(item: Any, *names: str, inner: str = "name") -> str | None:
    """Return the first non-empty text of these properties. A nested item stands for its ``inner`` property."""
    for name in names:
        for value in get_values(item, name):
            for entry in get_values(value, inner) or get_values(value, "@value") or [value]:
                if text := read_text(entry):
                    return text
    return None


def read_text(value: Any) -> str:
    """Return one value of a property as text, with whitespace collapsed."""
    if isinstance(value, dict):
        value = value.get("@element")
    if value is None or isinstance(value, bool | list | dict):
        return ""
    if not isinstance(value, str | int | float):
        attributes = value.attributes
        value = attributes.get("content") or attributes.get(_VALUE_ATTRIBUTES.get(value.tag, "")) or value.text()
    return " ".join(str(value).split())
