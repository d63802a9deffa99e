"""The changes that make a parsed response the document that a browser shows, without running its scripts.

Each change is preceded by a test of the source, so that pages that do not need it are not traversed.
"""

from __future__ import annotations

import re
from collections import defaultdict
from itertools import chain
from typing import Final

from selectolax.lexbor import LexborHTMLParser, LexborNode

_TEMPLATE_OR_FRAME: Final = re.compile(r"<(?:template|iframe\s[^<>]*srcdoc)", re.IGNORECASE)
_PLACEHOLDER: Final = '<template id="'
#: React's comments at the start and the end of a Suspense or Activity boundary.
_BOUNDARY_STARTS: Final = ("$", "$?", "$~", "$!", "&")
_BOUNDARY_ENDS: Final = ("/$", "/&")
#: The part ``S:1`` replaces the placeholder ``B:1`` of a boundary, or ``P:1`` of a segment inside another part.
_PLACEHOLDER_ID: Final = re.compile(r"(.*)[BP]:([0-9a-f]+)")
_PARTS: Final = ':is([hidden], table[hidden] :is(tbody, tr, colgroup), svg, math)[id*="S:"]'
#: Besides custom elements, only these can have a shadow root.
_SHADOW_HOSTS: Final = frozenset(
    "article aside blockquote body div footer h1 h2 h3 h4 h5 h6 header main nav p section span".split()  # noqa: SIM905
)
_NESTED_DOCUMENTS: Final = "iframe[srcdoc], template[shadowrootmode]"
#: The end of a comment that text follows, or a ``<wbr>``.
_TEXT_AFTER_DIVIDER: Final = re.compile(r"-->\s*+[^<]|<(?i:wbr)\b")


def assemble_document(
    tree: LexborHTMLParser, source: str, *, keeps_templates: bool = False, inserts_frames: bool = True
) -> bool:
    """Put streamed content, inline frames and shadow trees in place, and return whether the tree may have changed."""
    if not _TEMPLATE_OR_FRAME.search(source):
        return False
    has_changed = _PLACEHOLDER in source
    if has_changed:
        _place_streamed_content(tree)
    slots: list[LexborNode] = []
    pending = tree.css(_NESTED_DOCUMENTS)
    for element in pending:  # the list grows by what each element contains
        if element.tag == "iframe":
            if inserts_frames:
                pending += _insert_frame(element, tree)
                has_changed = True
        elif not keeps_templates and (host := _find_host(element)) is not None:
            content = element.template_fragments()[0]
            pending += content.css(_NESTED_DOCUMENTS)
            slots += _attach_shadow_root(host, element, content, tree)
            has_changed = True
    for slot in slots:  # only now, because a slot may itself be assigned to a slot of an inner host
        if slot.parent is not None:
            slot.unwrap(delete_empty=True)
    if slots:
        tree.merge_text_nodes()
    return has_changed


def _insert_frame(frame: LexborNode, tree: LexborHTMLParser) -> list[LexborNode]:
    """Insert the content of ``srcdoc`` after its frame, and return the frames and templates in it."""
    content = tree.create_node("div")
    for name in frame.attributes.keys() & {"class", "style", "hidden"}:  # they may hide it
        content.attrs[name] = frame.attributes[name] or ""
    frame.insert_after(content, move=True)
    content.inner_html = frame.attributes["srcdoc"] or ""
    for element in content.css("title, base, meta, link, style, script"):  # they do not apply to the outer page
        element.decompose(recursive=False)
    return content.css(_NESTED_DOCUMENTS)


def _find_host(template: LexborNode) -> LexborNode | None:
    """Return the element whose shadow root a template declares, or None if the template is inert."""
    host = template.parent
    if host is None or (template.attrs.get("shadowrootmode") or "").lower() not in ("open", "closed"):
        return None
    return host if host.tag in _SHADOW_HOSTS or "-" in (host.tag or "") else None


def _attach_shadow_root(
    host: LexborNode, template: LexborNode, content: LexborNode, tree: LexborHTMLParser
) -> list[LexborNode]:
    """Replace a host's children with its shadow tree, move them into their slots, and return the slots."""
    template.decompose(recursive=False)
    for style in content.css("style"):  # it applies only to the shadow tree, and would be the host's first text
        style.decompose(recursive=False)
    children = defaultdict(list)
    for child in host.iter(include_text=True):
        if not child.is_comment_node:
            children[(child.attrs.get("slot") or "") if child.is_element_node else ""].append(child)
    slots = content.css("slot")
    for slot in slots:
        if assigned := children.pop(slot.attrs.get("name") or "", None):
            for fallback in list(slot.iter(include_text=True)):
                fallback.decompose(recursive=False)
            for child in assigned:
                slot.insert_child(child, move=True)
    for child in chain.from_iterable(children.values()):  # without a slot, it is not shown
        if child.tag != "script":  # it may hold data
            _keep_links(child, tree)
            child.decompose(recursive=False)
    for child in list(content.iter(include_text=True)):
        host.insert_child(child, move=True)
    return slots


def _place_streamed_content(tree: LexborHTMLParser) -> None:
    """Move the hidden parts at the end of a response into place, as React's inline scripts do.

    Parts are placed from the document inwards, so each node moves once, and parts that form a cycle are never reached.
    """
    elements = [element for element in tree.css(_PARTS) if element.tag != "template"]
    templates = tree.css("template[id]")
    parts = {element.id: element for element in elements}
    placeholders = _group_by_part(templates, elements)
    ends = _find_boundary_ends(templates)
    pending = placeholders[None]
    while pending:
        moves: list[tuple[LexborNode, LexborNode]] = []
        boundaries: list[LexborNode] = []
        targets = [first := pending.pop()]
        for target in targets:  # the list grows by the segments of each part
            match = _PLACEHOLDER_ID.fullmatch(target.id or "")
            if match and (part := parts.pop(f"{match[1]}S:{match[2]}", None)):
                moves.append((target, part))
                for inner in placeholders[part.mem_id]:
                    (targets if _is_segment(inner) else boundaries).append(inner)
        # A boundary that still lacks a segment failed on the server, and keeps its fallback.
        if _is_segment(first) or len(moves) == len(targets):
            for target, part in moves:
                _replace(target, ends.get(target.mem_id), part, tree)
            pending += boundaries


def _is_segment(placeholder: LexborNode) -> bool:
    return "P:" in (placeholder.id or "")


def _group_by_part(templates: list[LexborNode], parts: list[LexborNode]) -> dict[int | None, list[LexborNode]]:
    """Group placeholders by the ``mem_id`` of the innermost part around them, or None for the document."""
    owners: dict[int, int | None] = {part.mem_id: part.mem_id for part in parts}
    groups: dict[int | None, list[LexborNode]] = defaultdict(list)
    for template in templates:
        path = []
        node: LexborNode | None = template
        while node is not None and node.mem_id not in owners:
            path.append(node.mem_id)
            node = node.parent
        owner = None if node is None else owners[node.mem_id]
        owners.update(dict.fromkeys(path, owner))
        groups[owner].append(template)
    return groups


def _find_boundary_ends(templates: list[LexborNode]) -> dict[int, int]:
    """Map each boundary's placeholder to the comment after its fallback, by ``mem_id``. Minifiers strip comments."""
    ends = {}
    for parent in {parent.mem_id: parent for template in templates if (parent := template.parent)}.values():
        opened = []
        node = parent.first_child
        while node is not None:
            comment = node.comment_content if node.is_comment_node else None
            if comment in _BOUNDARY_STARTS and node.next is not None:
                opened.append(node.next.mem_id)
            elif comment in _BOUNDARY_ENDS and opened:
                ends[opened.pop()] = node.mem_id
            node = node.next
    return ends


def _replace(target: LexborNode, end: int | None, part: LexborNode, tree: LexborHTMLParser) -> None:
    """Replace a placeholder, and the fallback that lasts until the node ``end``, with the children of a part."""
    if target.parent is None:  # it was in a fallback that has been replaced
        return
    for child in list(part.iter(include_text=True)):
        target.insert_before(child, move=True)
    while end is not None and not _is_segment(target) and (node := target.next) and node.mem_id != end:
        _keep_links(node, tree)
        node.decompose(recursive=False)
    target.decompose(recursive=False)
    while part.tag in ("tr", "tbody", "colgroup") and part.parent and not (part.prev or part.next):
        part = part.parent  # a hidden table was only there to carry it
    part.decompose(recursive=False)


def _keep_links(fallback: LexborNode, tree: LexborHTMLParser) -> None:
    """Copy the links of a fallback to the end of the page as hidden elements, so that a crawl still finds them."""
    for link in fallback.css("a[href]") if fallback.is_element_node else ():
        copy = tree.create_node("a")
        for name in ("href", "rel", "hidden"):
            copy.attrs[name] = link.attributes.get(name) or ""
        if tree.body is not None:
            tree.body.insert_child(copy)


def may_have_divided_text(source: str) -> bool:
    """Return whether text follows any comment, or there is a ``<wbr>``."""
    return _TEXT_AFTER_DIVIDER.search(source) is not None


def _is_divider(node: LexborNode) -> bool:
    return node.is_comment_node or (node.tag == "wbr" and node.first_child is None)


def join_divided_text(tree: LexborHTMLParser) -> None:
    """Join the text that comments or ``<wbr>`` divide, as in React's ``$<!-- -->9.11``. They then follow the text."""
    visited: set[int] = set()
    for divider in list(filter(_is_divider, tree.root.traverse())) if tree.root else ():
        first = divider.prev
        if divider.mem_id in visited or first is None or not first.is_text_node:
            continue
        texts = [first]
        node: LexborNode | None = divider
        while node is not None and (node.is_text_node or _is_divider(node)):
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
