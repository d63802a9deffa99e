"""A page as a browser has it, with scripting off, and what selectors find in it.

lexbor builds the tree by the HTML Standard. It answers CSS itself; where a selector needs XPath, the tree is copied for
libxml2, which takes four times as long as parsing, so once a page and only then.

Where selectors were written for another tree, they find their elements all the same:

- ``table > tr`` finds rows, though browsers put them into a ``tbody``; ``table > tbody > tr`` does too.
- What is in a ``template`` is no part of the page, but for selectors that name it.
- ``head > meta`` finds what follows a ``noscript`` with an image, at which the head ends where scripts are off.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import cached_property
from typing import Final

import attrs
from lxml import etree
from parsel import Selector as Node
from selectolax.lexbor import LexborHTMLParser, LexborNode

from swarm.extract.selectors import ALL_TEXT, ROW, TEXT, Selector, read_selector
from swarm.extract.xpath import NOT_XML, first_of, nodes_of

__all__ = ["HtmlPage"]

#: Tells a ``tbody`` that is written in the page from one that the parser adds; it is taken out again.
_WRITTEN: Final = " swarm-written"
_TBODY: Final = re.compile(r"<tbody(?=[\s/>])", re.IGNORECASE)
#: XML has none in a comment, nor one hyphen at its end.
_DOUBLE_HYPHEN: Final = re.compile(r"-(?=-|$)")
_NAME: Final = re.compile(r"[^&<>/\"'\s]+")
#: What a page loads later may be rows without their table, which the standard would drop.
_ROWS_ALONE: Final = re.compile(r"\s*<(?:tr|td|th|tbody|thead|tfoot)[\s>]", re.IGNORECASE)
_BASE: Final = read_selector("base", "base::attr(href)")


class HtmlPage:
    """See the module.

    Args:
        text: the page.
    """

    def __init__(self, text: str) -> None:
        self._text = f"<table>{text}" if _ROWS_ALONE.match(text) else text
        self._trees: dict[tuple[bool, bool, bool], _Tree] = {}

    @property
    def base(self) -> str | None:
        """What the page says that its addresses are relative to."""
        return self.first(_BASE, "base")

    def first(self, selector: Selector, name: str) -> str | None:
        """What a selector finds first in the page; None: nothing.

        Raises:
            MalformedInput: libxml2 can't read it.
        """
        return self._tree(selector, selector).page.first(selector, name)

    def elements(self, css: str) -> list[LexborNode]:
        """The elements that a CSS selector of our own finds."""
        return self._tree(_BASE, _BASE).lexbor.css(css)

    def rows(self, each: Selector, fields: Iterable[Selector]) -> list[_Part]:
        """The elements that ``each`` finds, in order; ``fields`` are what will be asked of them.

        Raises:
            MalformedInput: libxml2 can't read it.
        """
        return self._tree(each, each, *fields).rows(each)

    def _tree(self, shape: Selector, *content: Selector) -> _Tree:
        key = (
            shape.names("tbody"),
            any(selector.names("template") for selector in content),
            shape.names("head") and not any(selector.names("noscript") for selector in content),
        )
        if key not in self._trees:
            self._trees[key] = _Tree(self._text, has_added_tbody=key[0], has_templates=key[1], has_whole_head=key[2])
        return self._trees[key]


class _Tree:
    def __init__(self, text: str, *, has_added_tbody: bool, has_templates: bool, has_whole_head: bool) -> None:
        marked, written = (text, 0) if has_added_tbody else _TBODY.subn(rf"\g<0>{_WRITTEN}", text)
        self.is_marked = written > 0
        self.has_templates = has_templates
        self.lexbor = LexborHTMLParser(marked.encode("utf-8", "replace"), scripting=has_whole_head)
        if not has_added_tbody:
            for body in self.lexbor.css("tbody"):
                if _WRITTEN.strip() in body.attrs:
                    del body.attrs[_WRITTEN.strip()]
                else:
                    body.unwrap()
        self._copy: _Copy | None = None

    @property
    def page(self) -> _Part:
        return _Part(self, None, None)

    def rows(self, each: Selector) -> list[_Part]:
        if each.css is None or self.has_templates:
            return [_Part(self, None, node) for node in nodes_of(self.copy.page, each.html, each, "each")]
        return [_Part(self, node, None) for node in self.lexbor.css(each.css)]

    @property
    def copy(self) -> _Copy:
        if self._copy is None:
            self._copy = _Copy(self.lexbor, has_templates=self.has_templates)
        return self._copy


@attrs.frozen
class _Part:
    """A page or a row of it: lexbor's node, or libxml2's; the whole page where it is neither."""

    tree: _Tree
    row: LexborNode | None
    node: Node | None

    def first(self, selector: Selector, name: str) -> str | None:
        if not selector.html and self.node is not None and (row := self.tree.copy.originals.get(self.node.root)):
            return _Part(self.tree, row, None).first(selector, name)
        css = selector.css if self.row is None else selector.css_in_row
        if css is None or self.node is not None or self.tree.has_templates:
            value = first_of(self._node(), selector.html, selector, name)
        else:
            value = _taken(self._found(css), selector.take)
        return value.replace(_WRITTEN, "") if value is not None and self.tree.is_marked else value

    def _node(self) -> Node:
        if self.node is not None:
            return self.node
        copy = self.tree.copy
        return copy.page if self.row is None else Node(root=copy.elements[self.row.mem_id], type="html")

    def _found(self, css: str) -> list[LexborNode]:
        if self.row is None:
            return self.tree.lexbor.css(css)
        if ROW not in css:
            return self.row.css(css)
        self.row.attrs[ROW] = ""
        found = self.row.css(css)
        del self.row.attrs[ROW]
        return found


def _taken(found: list[LexborNode], take: str) -> str | None:
    if not found:
        return None
    if not take:
        return found[0].html
    if take in (TEXT, ALL_TEXT):
        return _first_text(found, is_own=take == TEXT)
    return next((node.attrs[take] or "" for node in found if take in node.attrs), None)


def _first_text(found: list[LexborNode], *, is_own: bool) -> str | None:
    """Return the first text that is not blank, directly in one of the elements (``is_own``) or anywhere in them."""
    first = found[0].first_child
    if first is not None and first.is_text_node and (text := first.text_content) and not text.isspace():
        return text
    text = None
    wanted = {node.mem_id for node in found}
    passed: set[int] = set()
    for outer in found:
        if outer.mem_id in passed:
            continue
        for node in outer.traverse(include_text=True):
            if not node.is_text_node:
                passed.add(node.mem_id)
            elif not is_own or (node.parent is not None and node.parent.mem_id in wanted):
                text = node.text_content
                if text and not text.isspace():
                    return text
    return text


class _Copy:
    """lexbor's tree once more, for XPath: names in lower case, as XPath for HTML is written.

    Args:
        lexbor: the tree.
        has_templates: what is in a ``template`` comes as if it were the page's.
    """

    def __init__(self, lexbor: LexborHTMLParser, *, has_templates: bool) -> None:
        #: By lexbor's node.
        self.elements: dict[int, etree._Element] = {}
        self._has_templates = has_templates
        root = etree.fromstring("<html></html>", etree.HTMLParser())
        (html,) = lexbor.css("html:root")
        for name, value in html.attributes.items():
            root.set(name.lower(), NOT_XML.sub("", value or ""))
        self.elements[html.mem_id] = root
        self._fill(root, html)
        self.page = Node(root=root, type="html")
        self._html = html

    @cached_property
    def originals(self) -> dict[etree._Element, LexborNode]:
        """The lexbor node that each element was copied from."""
        return {self.elements[node.mem_id]: node for node in self._html.traverse() if node.mem_id in self.elements}

    def _fill(self, parent: etree._Element, of: LexborNode) -> None:
        """Copy what is in a node. Without recursion: pages nest thousands of elements."""
        before: etree._Element | None = None
        node = of.first_child
        above: list[tuple[etree._Element, etree._Element, LexborNode | None]] = []
        while node is not None or above:
            if node is None:
                parent, before, node = above.pop()
                continue
            tag = node.tag
            if tag == "-text":
                text = node.text_content or ""
                if not text.isprintable():
                    text = NOT_XML.sub("", text)
                if before is None:
                    parent.text = text if parent.text is None else parent.text + text
                else:
                    before.tail = text if before.tail is None else before.tail + text
            elif tag == "-comment":
                comment = (node.html or "").removeprefix("<!--").removesuffix("-->")
                before = etree.Comment(_DOUBLE_HYPHEN.sub("- ", NOT_XML.sub("", comment)))
                parent.append(before)
            elif tag is not None and not tag.startswith("-"):
                before = self.elements[node.mem_id] = _added(parent, tag.lower(), node.attributes)
                child = node.first_child if tag != "template" else self._inside(node)
                if child is not None:
                    above.append((parent, before, node.next))
                    parent, before, node = before, None, child
                    continue
            node = node.next

    def _inside(self, template: LexborNode) -> LexborNode | None:
        fragments = template.template_fragments() if self._has_templates else []
        return fragments[0].first_child if fragments else None


def _added(parent: etree._Element, tag: str, attributes: dict[str, str | None]) -> etree._Element:
    try:
        return etree.SubElement(parent, tag, {name.lower(): value or "" for name, value in attributes.items()})
    except ValueError:  # a name or a character that libxml2 can't hold, such as a"b
        element = etree.SubElement(parent, tag if _NAME.fullmatch(tag) else "unnamed")
        for name, value in attributes.items():
            if _NAME.fullmatch(name):
                element.set(name.lower(), NOT_XML.sub("", value or ""))
        return element
