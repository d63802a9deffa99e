"""JSON-LD: the nodes that a page describes, indexed by type and linked by ``@id``."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from swarm.apps.crawler.extract.visible_text import decode_entities

Node = dict[str, Any]


class _Reference(Node):
    """A node that takes missing properties from its definition elsewhere on the page.

    JMESPath reads properties with ``get``, so a query follows references as far as it needs to. The node is still
    serialised as the page wrote it, which makes cycles harmless.
    """

    def __init__(self, node: Node, definition: Node) -> None:
        super().__init__(node)
        self._definition = definition

    def get(self, key: str, default: Any = None) -> Any:
        return self[key] if key in self else self._definition.get(key, default)


def list_nodes(documents: list[Any]) -> list[Node]:
    """Return the top-level nodes of parsed scripts, with graphs flattened and HTML entities decoded in place."""
    for parent, key, value in _walk(documents):
        if isinstance(value, str) and "&" in value and not value.startswith(("http://", "https://", "/")):
            parent[key] = decode_entities(value)
    nodes = []
    pending = documents[::-1]
    while pending:
        item = pending.pop()
        if isinstance(item, list):
            pending += item[::-1]
        elif isinstance(item, dict):
            graph = item.pop("@graph", None)
            pending.append(graph)
            if graph is None or "@type" in item:
                nodes.append(item)
    return nodes


def index_by_type(nodes: list[Node]) -> dict[str, list[Node]]:
    """Group nodes by type, nested ones included, and link their references in place."""
    found = [(parent, key, node) for parent, key, node in _walk(nodes) if isinstance(node, dict)]
    named = [(parent, key, node) for parent, key, node in found if isinstance(node.get("@id"), str) and node["@id"]]
    definitions = {node["@id"]: node for _, _, node in sorted(named, key=lambda entry: len(entry[2]))}
    for parent, key, node in reversed(named):  # children first, because a reference is a copy
        definition = definitions[node["@id"]]
        # Sites reuse one ID, usually the page's URL, for nodes of different types.
        if len(definition) > len(node) and set(_types(node)) <= set(_types(definition)):
            parent[key] = _Reference(node, definition)
    by_type: dict[str, list[Node]] = {}
    for parent, key, node in found:
        for name in _types(node):
            by_type.setdefault(name, []).append(parent[key])
    return by_type


def _types(node: Node) -> list[str]:
    """Return a node's types without a prefix such as ``schema:`` or ``https://schema.org/``."""
    declared = node.get("@type")
    names = declared if isinstance(declared, list) else [declared]
    return [name.replace(":", "/").rpartition("/")[2] for name in names if isinstance(name, str)]


def _walk(values: list[Any]) -> Iterator[tuple[Any, Any, Any]]:
    """Yield the container, key and value of everything nested in a list, in document order."""
    pending: list[tuple[Any, Any]] = [(values, index) for index in reversed(range(len(values)))]
    while pending:
        parent, key = pending.pop()
        value = parent[key]
        yield parent, key, value
        if isinstance(value, dict | list):
            pending += [(value, inner) for inner in reversed(value if isinstance(value, dict) else range(len(value)))]
