"""RSS, Atom, a sitemap or any other XML, and what selectors find in it.

Names are those that the document writes: ``title`` is an element without a prefix, whatever its default namespace, and
``media:content`` (in CSS ``media|content``) one with that prefix. A name that the document doesn't have stands for one
that differs in case or prefix alone: ``pubdate`` for ``pubDate``, ``creator`` for ``dc:creator``.
"""

from __future__ import annotations

import html
import html.entities
import re
from collections.abc import Iterable, Iterator
from typing import Final

import attrs
from lxml import etree
from parsel import Selector as Node

from swarm.extract.selectors import Selector
from swarm.extract.xpath import NOT_XML, first_of, nodes_of

__all__ = ["XmlPage", "open_xml"]

#: XHTML is read as HTML: much of it isn't well-formed, and selectors don't name its namespace.
_XML_TYPE: Final = re.compile(
    r"\s*(?:text/xml|application/xml|[\w.-]+/(?!xhtml)[\w.-]+\+xml)\s*(?:[;,]|$)", re.IGNORECASE
)
_PROLOG: Final = re.compile(
    r"(?:\s+|<!--.*?-->|<\?.*?\?>|<!doctype[^<>\[]*(?:\[.*?\]\s*)?>)*", re.IGNORECASE | re.DOTALL
)
_ROOT: Final = re.compile(r"<([\w:.-]+)")
#: Feeds and sitemaps are served as text/html often enough, some of them without a prolog.
_FEEDS: Final = frozenset({"rss", "feed", "rdf:rdf", "urlset", "sitemapindex", "opml"})
#: A feed or sitemap after stray output, such as a PHP warning or extra byte order marks.
_LATE_ROOT: Final = re.compile(
    r"<(?:urlset|sitemapindex|rss|feed)[\s>]|<(?P<html>html|body|!doctype html)", re.IGNORECASE
)
_MAX_STRAY_CHARS: Final = 16_384

#: Feeds use HTML's entities, and "&" as it is, neither of which XML knows; within CDATA it is a letter.
_AMPERSAND: Final = re.compile(r"<!\[CDATA\[(?:.*?\]\]>|.*)|&(#?\w+;)?", re.DOTALL)
_XML_ENTITIES: Final = frozenset({"amp;", "lt;", "gt;", "quot;", "apos;"})
_USED_PREFIX: Final = re.compile(r"[<\s]([A-Za-z_][\w.-]*):[\w.-]+(?=[\s=>/])")
_DECLARED_PREFIX: Final = re.compile(r"\sxmlns:([\w.-]+)\s*=")

#: Names in an XPath; not those before "(" and "::", which are functions and axes.
_NAME: Final = re.compile(
    r""""[^"]*"|'[^']*'|\$?(?<![\w.-])(@?)([^\W\d][\w.-]*(?::[^\W\d][\w.-]*)?)(?![\w.-]|\s*\(|::)"""
)


def open_xml(text: str, content_type: str | None) -> XmlPage | None:
    """Read a page that is XML by its type, its prolog, or as one of the common feeds; None where it is HTML."""
    prolog = _PROLOG.match(text)
    start = prolog.end() if prolog else 0
    root = _ROOT.match(text, start)
    is_stray = root is None or root[1].lower() in {"br", "b", "font"}  # PHP formats its warnings with these
    late = _LATE_ROOT.search(text, start, start + _MAX_STRAY_CHARS) if is_stray else None
    if late is not None and not late["html"] and text.rstrip().endswith(">"):
        return XmlPage(text[late.start() :])
    if root is None or root[1].lower() == "html":
        return None
    is_declared = text[:start].lstrip().startswith("<?xml")
    if is_declared or root[1].lower() in _FEEDS or _XML_TYPE.match(content_type or ""):
        return XmlPage(text[start:])
    return None


class XmlPage:
    """See the module.

    Args:
        text: from the root element on. Without what a doctype declares there are no entities that could grow.
    """

    def __init__(self, text: str) -> None:
        text = NOT_XML.sub("", _AMPERSAND.sub(_as_xml, text))
        missing = {found[1] for found in _USED_PREFIX.finditer(text)} - {"xml", "xmlns"}
        missing -= {found[1] for found in _DECLARED_PREFIX.finditer(text)}
        declared = "".join(f' xmlns:{prefix}="unbound:{prefix}"' for prefix in sorted(missing))
        text = _ROOT.sub(rf"\g<0>{declared}", text, count=1)
        parser = etree.XMLParser(recover=True, resolve_entities=False, no_network=True, huge_tree=True)
        root = etree.fromstring(text.encode("utf-8", "replace"), parser)
        #: The root element is never closed.
        self.is_truncated = len(root) > 0 and not re.search(
            rf"</(?:[\w.-]+:)?{re.escape(root.tag.rpartition('}')[2])}\s*>", text
        )
        names: set[str] = set()
        attributes: set[str] = set()
        prefixes = {prefix: uri for prefix, uri in root.nsmap.items() if prefix}
        for element in root.iter(etree.Element):
            namespace, _, name = element.tag.rpartition("}")  # "{namespace}name"
            if element.prefix is not None:
                prefixes.setdefault(element.prefix, namespace.removeprefix("{"))
                name = f"{element.prefix}:{name}"
            elif namespace and ":" not in name:
                element.tag = name
            names.add(name)
            attributes.update(element.attrib)
        self._spelling = {name.rpartition(":")[2].lower(): name for name in sorted(names, reverse=True)}
        self._spelling |= {name.lower(): name for name in names} | {name: name for name in names}
        self._attributes = {name.lower(): name for name in attributes} | {name: name for name in attributes}
        self._root = Node(root=root, type="xml", namespaces=prefixes)

    #: Addresses in a feed are relative to where it came from.
    base: Final = None

    def first(self, selector: Selector, name: str) -> str | None:
        """What a selector finds first; None: nothing.

        Raises:
            MalformedInput: libxml2 can't read it.
        """
        return _Part(self, self._root).first(selector, name)

    def elements(self) -> Iterator[tuple[str, str, str, dict[str, str]]]:
        """All elements: their local names, that of the element around, their own text, their attributes."""
        for element in self._root.root.iter(etree.Element):
            parent = element.getparent()
            within = "" if parent is None else etree.QName(parent).localname
            yield etree.QName(element).localname, within, (element.text or "").strip(), dict(element.attrib)

    def rows(self, each: Selector, fields: Iterable[Selector]) -> list[_Part]:
        """The elements that ``each`` finds, in order; ``fields`` are what will be asked of them.

        Raises:
            MalformedInput: libxml2 can't read it.
        """
        del fields  # a tree is good for all of them
        return [_Part(self, node) for node in nodes_of(self._root, self.spelled(each.xml), each, "each")]

    def spelled(self, xpath: str) -> str:
        """An XPath with names as the document spells them."""
        return _NAME.sub(self._as_spelled, xpath)

    def _as_spelled(self, found: re.Match[str]) -> str:
        sigil, name = found[1], found[2]
        if name is None or found[0].startswith("$"):
            return found[0]
        if sigil:
            return sigil + self._attributes.get(name, self._attributes.get(name.lower(), name))
        local = name.rpartition(":")[2].lower()
        return self._spelling.get(name) or self._spelling.get(name.lower()) or self._spelling.get(local) or name


@attrs.frozen
class _Part:
    page: XmlPage
    node: Node

    def first(self, selector: Selector, name: str) -> str | None:
        return first_of(self.node, self.page.spelled(selector.xml), selector, name)


def _as_xml(found: re.Match[str]) -> str:
    """An ampersand for XML: HTML's entities as what they mean, one that begins none as a letter."""
    entity = found[1]
    if found[0].startswith("<") or (entity is not None and (entity.startswith("#") or entity in _XML_ENTITIES)):
        return found[0]
    return html.escape(html.entities.html5.get(entity, found[0]))
