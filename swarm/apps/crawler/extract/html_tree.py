"""HTML parsing and selector evaluation, as in a browser with scripting disabled.

lexbor builds the tree according to the HTML Standard and evaluates CSS. For XPath, the tree is copied to libxml2.
Copying takes four times as long as parsing, so it is done on demand and once per page.

Streamed content and shadow trees are in place, and divided text is joined: see ``document``.

The tree adapts to the selector, so that selectors written for other parsers still match:

- Both ``table > tr`` and ``table > tbody > tr`` match rows, although browsers always insert a ``tbody``.
- The content of a ``template`` is visible only to selectors that name that element.
- ``head > meta`` matches after a ``noscript`` with an image, which normally ends the head if scripting is disabled.
- Text stays divided for XPath that selects comments or counts text nodes, such as ``text()[2]``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from typing import Final, NamedTuple

import attrs
from lxml import etree
from parsel import Selector as Node
from selectolax.lexbor import LexborHTMLParser, LexborNode

from swarm.apps.crawler.extract.document import assemble_document, join_divided_text, may_have_divided_text
from swarm.apps.crawler.extract.lexbor_css import adapt_css
from swarm.apps.crawler.extract.nodes import iter_lineage
from swarm.apps.crawler.extract.selectors import ALL_TEXT, ROW, TEXT, Selector, read_selector
from swarm.apps.crawler.extract.xpath import NOT_XML, all_of, first_of, nodes_of

#: A temporary attribute that distinguishes a ``tbody`` in the source from one that the parser inserts.
_TBODY_MARKER: Final = " swarm-written"
_TABLE: Final = re.compile("<table", re.IGNORECASE)
_TBODY: Final = re.compile(r"<tbody(?=[\s/>])", re.IGNORECASE)
#: An XML comment cannot contain "--" or end with "-".
_DOUBLE_HYPHEN: Final = re.compile(r"-(?=-|$)")
_NAME: Final = re.compile(r"[^&<>/\"'\s]+")
#: An AJAX response may consist of rows without a table. A standard parser would drop those tags.
_BARE_ROWS: Final = re.compile(r"\s*<(?:tr|td|th|tbody|thead|tfoot)[\s>]", re.IGNORECASE)
_COUNTS_NODES: Final = re.compile(r"comment\(\)|(?:text|node)\(\)[\s)]*\[\s*(?:\d|last\(|position\()")
_BASE: Final = read_selector("base", "base::attr(href)")


class _Variant(NamedTuple):
    has_added_tbody: bool
    has_templates: bool
    has_whole_head: bool
    has_divided_text: bool


class HtmlPage:
    """An HTML document, parsed on first use."""

    def __init__(self, text: str) -> None:
        self._text = f"<table>{text}" if _BARE_ROWS.match(text) else text
        self._trees: dict[_Variant, _Tree] = {}

    @property
    def base(self) -> str | None:
        """The value of ``<base href>``."""
        return self.first(_BASE, "base")

    def first(self, selector: Selector, name: str) -> str | None:
        """Return the first match of a selector, or None.

        Raises:
            MalformedInput: libxml2 rejects the selector.
        """
        return self._tree(selector, selector).page.first(selector, name)

    def all(self, selector: Selector, name: str) -> list[str]:
        """Return all matches of a selector in document order. Raises the same error as ``first``."""
        return self._tree(selector, selector).page.all(selector, name)

    def find_language(self, selector: Selector, *, is_list: bool) -> str:
        """Return the ``lang`` of a selector's first match, or that of all matches if they agree. It may be ""."""
        return self._tree(selector, selector).page.find_language(selector, is_list=is_list)

    def elements(self, css: str) -> list[LexborNode]:
        """Return the elements that match a trusted CSS selector."""
        return self._document.css(adapt_css(css))

    def elements_with_frames(self, css: str) -> Iterator[LexborNode]:
        """Yield the page's ``elements``, and then those of its inline frames."""
        pages = [self]
        for page in pages:  # the list grows by nested frames
            yield from page.elements(css)
            pages += [HtmlPage(frame.attributes["srcdoc"] or "") for frame in page.elements("iframe[srcdoc]")]

    def context_of(self, element: LexborNode) -> HtmlRow:
        """Return a row for one of the results of ``elements``."""
        return HtmlRow(self._tree(_BASE), element, None)

    def take_text(self) -> str:
        """Return the text outside scripts and styles. This alters the tree, so a later query parses the page again."""
        return self.take_text_and_parts("head")[0]

    def take_text_and_parts(self, without: str) -> tuple[str, list[str]]:
        """Return the text outside scripts and styles, and the parts of it that are also outside ``without``.

        This alters the tree, so a later query parses the page again.
        """
        document = self._document
        del self._document
        self._trees.clear()
        document.strip_tags(["script", "style"])
        text = document.root.text(separator=" ", strip=True, skip_empty=True) if document.root else ""
        for element in document.css(without):
            element.decompose(recursive=False)
        return text, document.body.text(separator="\0", strip=True).split("\0") if document.body else []

    @cached_property
    def _document(self) -> LexborHTMLParser:
        return self._tree(_BASE).lexbor

    def rows(self, each: Selector, fields: Iterable[Selector]) -> list[HtmlRow]:
        """Return the matches of ``each`` in document order, from a tree that also suits ``fields``.

        Raises:
            MalformedInput: libxml2 rejects the selector.
        """
        return self._tree(each, each, *fields).rows(each)

    def _tree(self, shape: Selector, *content: Selector) -> _Tree:
        key = _Variant(
            shape.names("tbody"),
            any(selector.names("template") for selector in content),
            shape.names("head") and not any(selector.names("noscript") for selector in content),
            _counts_nodes(shape),
        )
        if key not in self._trees:
            self._trees[key] = _Tree(self._text, key)
        return self._trees[key]


class _Tree:
    def __init__(self, text: str, variant: _Variant) -> None:
        removes_tbody = not variant.has_added_tbody and _TABLE.search(text) is not None
        marked, marker_count = _TBODY.subn(rf"\g<0>{_TBODY_MARKER}", text) if removes_tbody else (text, 0)
        self._text, self._variant = text, variant
        self.is_marked = marker_count > 0
        self.has_templates = variant.has_templates
        self.lexbor = LexborHTMLParser(marked.encode("utf-8", "replace"), scripting=variant.has_whole_head)
        _remove_doctype(self.lexbor)
        assemble_document(self.lexbor, text, keeps_templates=variant.has_templates, inserts_frames=False)
        if not variant.has_divided_text and may_have_divided_text(text):
            join_divided_text(self.lexbor)
        if removes_tbody:
            for body in self.lexbor.css("tbody"):
                if _TBODY_MARKER.strip() in body.attrs:
                    del body.attrs[_TBODY_MARKER.strip()]
                else:
                    body.unwrap()

    @property
    def page(self) -> HtmlRow:
        return HtmlRow(self, None, None)

    def rows(self, each: Selector) -> list[HtmlRow]:
        if each.css is None or self.has_templates:
            return [HtmlRow(self, None, node) for node in nodes_of(self.copy.page, each.html, each, "each")]
        return [HtmlRow(self, node, None) for node in self.lexbor.css(each.css)]

    @cached_property
    def copy(self) -> _LxmlCopy:
        return _LxmlCopy(self.lexbor, has_templates=self.has_templates)

    @cached_property
    def divided(self) -> dict[etree._Element, etree._Element]:
        """The counterpart of each element of ``copy`` in a tree where comments still divide the text."""
        if self._variant.has_divided_text or not may_have_divided_text(self._text):
            return {}
        other = _Tree(self._text, self._variant._replace(has_divided_text=True))
        return dict(zip(self.copy.page.root.iter("*"), other.copy.page.root.iter("*"), strict=True))


@attrs.frozen
class HtmlRow:
    """The context of a search: a row as a lexbor or libxml2 node, or the whole page if both are None."""

    tree: _Tree
    row: LexborNode | None
    node: Node | None

    def first(self, selector: Selector, name: str) -> str | None:
        matches = self._match(selector)
        if matches is None:
            value = first_of(self._node_for(selector), selector.html, selector, name)
        else:
            value = _extract_value(matches, selector.take)
        return value.replace(_TBODY_MARKER, "") if value is not None and self.tree.is_marked else value

    def all(self, selector: Selector, name: str) -> list[str]:
        matches = self._match(selector)
        if matches is None:
            values = all_of(self._node_for(selector), selector.html, selector, name)
        else:
            values = _extract_values(matches, selector.take)
        return [value.replace(_TBODY_MARKER, "") for value in values] if self.tree.is_marked else values

    def find_language(self, selector: Selector, *, is_list: bool) -> str:
        """See ``HtmlPage.find_language``. The matches of an XPath are taken to have the language of their row."""
        matches: Sequence[LexborNode | None] = self._match(selector) or [self.row]
        languages = {_inherit_language(node) for node in (matches if is_list else matches[:1])}
        return languages.pop() if len(languages) == 1 else ""

    def _match(self, selector: Selector) -> list[LexborNode] | None:
        """Return the elements that lexbor matches, or None if the selector needs libxml2."""
        if not selector.html and self.node is not None and (row := self.tree.copy.originals.get(self.node.root)):
            return HtmlRow(self.tree, row, None)._match(selector)
        css = selector.css if self.row is None else selector.css_in_row
        return None if css is None or self.node is not None or self.tree.has_templates else self._select(css)

    def _node_for(self, selector: Selector) -> Node:
        node = self._node()
        if _counts_nodes(selector) and (element := self.tree.divided.get(node.root)) is not None:
            return Node(root=element, type="html")
        return node

    def _node(self) -> Node:
        if self.node is not None:
            return self.node
        copy = self.tree.copy
        return copy.page if self.row is None else Node(root=copy.elements[self.row.mem_id], type="html")

    def _select(self, css: str) -> list[LexborNode]:
        if self.row is None:
            return self.tree.lexbor.css(css)
        if ROW not in css:
            return self.row.css(css)
        self.row.attrs[ROW] = ""
        matches = self.row.css(css)
        del self.row.attrs[ROW]
        return matches


def _inherit_language(node: LexborNode | None) -> str:
    for element in iter_lineage(node):
        if language := element.attributes.get("lang"):
            return language
    return ""


def _remove_doctype(document: LexborHTMLParser) -> None:
    """Remove the doctype, which lexbor counts as a sibling of ``html``. The document keeps its quirks mode."""
    node = document.root
    while node is not None and node.tag != "-doctype":
        node = node.prev
    if node is not None:
        node.decompose()


def _counts_nodes(selector: Selector) -> bool:
    return "()" in selector.text and _COUNTS_NODES.search(selector.text) is not None


def _extract_value(matches: list[LexborNode], take: str) -> str | None:
    if not matches:
        return None
    if not take:
        return matches[0].html
    if take in (TEXT, ALL_TEXT):
        return _first_text(matches, is_own=take == TEXT)
    return next((node.attrs[take] or "" for node in matches if take in node.attrs), None)


def _extract_values(matches: list[LexborNode], take: str) -> list[str]:
    if not take:
        return [node.html or "" for node in matches]
    if take in (TEXT, ALL_TEXT):
        return [text or "" for text in _iter_texts(matches, is_own=take == TEXT)]
    return [node.attrs[take] or "" for node in matches if take in node.attrs]


def _first_text(matches: list[LexborNode], *, is_own: bool) -> str | None:
    """Return the first text that is not blank, directly in one of the elements (``is_own``) or anywhere in them."""
    first = matches[0].first_child
    if first is not None and first.is_text_node and (text := first.text_content) and not text.isspace():
        return text
    text = None
    for text in _iter_texts(matches, is_own=is_own):
        if text and not text.isspace():
            break
    return text


def _iter_texts(matches: list[LexborNode], *, is_own: bool) -> Iterator[str | None]:
    """Yield each text node once, in document order, even if the elements are nested."""
    match_ids = {node.mem_id for node in matches}
    visited: set[int] = set()
    for outer in matches:
        if outer.mem_id in visited:
            continue
        for node in outer.traverse(include_text=True):
            if not node.is_text_node:
                visited.add(node.mem_id)
            elif not is_own or (node.parent is not None and node.parent.mem_id in match_ids):
                yield node.text_content


class _LxmlCopy:
    """A libxml2 copy of a lexbor tree. Names are lowercased, as XPath for HTML expects.

    Args:
        lexbor: The tree to copy.
        has_templates: Copy the content of ``template`` elements as ordinary children.
    """

    def __init__(self, lexbor: LexborHTMLParser, *, has_templates: bool) -> None:
        #: Keyed by the ``mem_id`` of the lexbor node.
        self.elements: dict[int, etree._Element] = {}
        self._has_templates = has_templates
        root = etree.fromstring("<html></html>", etree.HTMLParser())
        (html,) = lexbor.css("html:root")
        for name, value in html.attributes.items():
            root.set(name.lower(), NOT_XML.sub("", value or ""))
        self.elements[html.mem_id] = root
        self._copy_children(root, html)
        self.page = Node(root=root, type="html")
        self._html = html

    @cached_property
    def originals(self) -> dict[etree._Element, LexborNode]:
        """The lexbor node that each element was copied from."""
        return {self.elements[node.mem_id]: node for node in self._html.traverse() if node.mem_id in self.elements}

    def _copy_children(self, parent: etree._Element, source: LexborNode) -> None:
        """Copy a node's descendants iteratively, because pages can nest thousands of elements deep."""
        previous: etree._Element | None = None
        node = source.first_child
        stack: list[tuple[etree._Element, etree._Element, LexborNode | None]] = []
        while node is not None or stack:
            if node is None:
                parent, previous, node = stack.pop()
                continue
            tag = node.tag
            if tag == "-text":
                text = node.text_content or ""
                if not text.isprintable():
                    text = NOT_XML.sub("", text)
                if previous is None:
                    parent.text = text if parent.text is None else parent.text + text
                else:
                    previous.tail = text if previous.tail is None else previous.tail + text
            elif tag == "-comment":
                comment = (node.html or "").removeprefix("<!--").removesuffix("-->")
                previous = etree.Comment(_DOUBLE_HYPHEN.sub("- ", NOT_XML.sub("", comment)))
                parent.append(previous)
            elif tag is not None and not tag.startswith("-"):
                previous = self.elements[node.mem_id] = _add_element(parent, tag.lower(), node.attributes)
                child = node.first_child if tag != "template" else self._template_content(node)
                if child is not None:
                    stack.append((parent, previous, node.next))
                    parent, previous, node = previous, None, child
                    continue
            node = node.next

    def _template_content(self, template: LexborNode) -> LexborNode | None:
        fragments = template.template_fragments() if self._has_templates else []
        return fragments[0].first_child if fragments else None


def _add_element(parent: etree._Element, tag: str, attributes: dict[str, str | None]) -> etree._Element:
    try:
        return etree.SubElement(parent, tag, {name.lower(): value or "" for name, value in attributes.items()})
    except ValueError:  # libxml2 rejects some names and characters, such as a"b
        element = etree.SubElement(parent, tag if _NAME.fullmatch(tag) else "unnamed")
        for name, value in attributes.items():
            if _NAME.fullmatch(name):
                element.set(name.lower(), NOT_XML.sub("", value or ""))
        return element
