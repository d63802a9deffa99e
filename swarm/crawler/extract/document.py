"""The changes that make a parsed response the document that a browser shows, without running its scripts.

Each change is preceded by a test of the source, so that pages that do not need it are not traversed.
"""

from __future__ import annotations

import re
from typing import Final

from selectolax.lexbor import LexborHTMLParser, LexborNode

__all__: list[str] = []

_PLACEHOLDER: Final = '<template id="'
#: React's comments at the start and the end of a Suspense or Activity boundary.
_BOUNDARY_DEPTH: Final = {"$": 1, "$?": 1, "$~": 1, "$!": 1, "&": 1, "/$": -1, "/&": -1}
#: The part ``S:1`` replaces the placeholder ``B:1`` of a boundary, or ``P:1`` of a segment inside another part.
_PART_ID: Final = re.compile(r"(.*)S:([0-9a-f]+)")
_PARTS: Final = ':is([hidden], table[hidden] :is(tbody, tr, colgroup), svg, math)[id*="S:"]'
_SEGMENTS: Final = 'template[id*="P:"]'
#: The end of a comment that text follows.
_TEXT_AFTER_COMMENT: Final = re.compile(r"-->\s*+[^<]")


def is_streamed(source: str) -> bool:
    """Return whether React may have sent parts of a page after their placeholders."""
    return _PLACEHOLDER in source


def place_streamed_content(tree: LexborHTMLParser) -> None:
    """Move the hidden parts at the end of a response into place, as React's inline scripts do."""
    targets = {element.id: element for element in tree.css("template[id]")}
    parts = [(match, element) for element in tree.css(_PARTS) if (match := _PART_ID.fullmatch(element.id or ""))]
    for kind in "PB":
        for match, part in parts:
            target = targets.pop(f"{match[1]}{kind}:{match[2]}", None)
            # A boundary that still lacks a segment failed on the server, and keeps its fallback.
            if target is not None and not _contains(part, target) and (kind == "P" or not part.css_first(_SEGMENTS)):
                _replace([target, *_list_fallback(target)] if kind == "B" else [target], part, tree)


def _replace(placeholder: list[LexborNode], part: LexborNode, tree: LexborHTMLParser) -> None:
    if placeholder[0].parent is None:  # it was in a fallback that has been replaced
        return
    for node in list(part.iter(include_text=True)):
        placeholder[0].insert_before(node, move=True)
    for node in placeholder:
        _keep_links(node, tree)
        node.decompose(recursive=False)
    while part.tag in ("tr", "tbody", "colgroup") and part.parent and not (part.prev or part.next):
        part = part.parent  # a hidden table was only there to carry it
    part.decompose(recursive=False)


def _contains(outer: LexborNode, inner: LexborNode | None) -> bool:
    while inner is not None and inner.mem_id != outer.mem_id:
        inner = inner.parent
    return inner is not None


def _list_fallback(target: LexborNode) -> list[LexborNode]:
    """Return the nodes that are shown while a boundary is pending. They are unknown if its comments were stripped."""
    if target.prev is None or not target.prev.is_comment_node:
        return []
    nodes: list[LexborNode] = []
    depth, node = 0, target.next
    while node is not None:
        depth += _BOUNDARY_DEPTH.get(node.comment_content or "", 0) if node.is_comment_node else 0
        if depth < 0:
            return nodes
        nodes.append(node)
        node = node.next
    return []


def _keep_links(fallback: LexborNode, tree: LexborHTMLParser) -> None:
    """Copy the links of a fallback to the end of the page as hidden elements, so that a crawl still finds them."""
    for link in fallback.css("a[href]") if fallback.is_element_node else ():
        copy = tree.create_node("a")
        for name in ("href", "rel", "hidden"):
            copy.attrs[name] = link.attributes.get(name) or ""
        if tree.body is not None:
            tree.body.insert_child(copy)


def may_have_divided_text(source: str) -> bool:
    """Return whether text follows any comment."""
    return _TEXT_AFTER_COMMENT.search(source) is not None


def join_divided_text(tree: LexborHTMLParser) -> None:
    """Join the text that comments divide, as in React's ``$<!-- -->9.11``. The comments then follow the text."""
    visited: set[int] = set()
    for comment in [node for node in tree.root.traverse() if node.is_comment_node] if tree.root else ():
        first = comment.prev
        if comment.mem_id in visited or first is None or not first.is_text_node:
            continue
        texts = [first]
        node: LexborNode | None = comment
        while node is not None and not node.is_element_node:
            if node.is_text_node:
                texts.append(node)
            else:
                visited.add(node.mem_id)
            node = node.next
        pieces = [text.text_content or "" for text in texts]
        if sum(not piece.isspace() for piece in pieces) > 1:
            first.replace_with("".join(pieces))
            for text in texts[1:]:
                text.decompose()
