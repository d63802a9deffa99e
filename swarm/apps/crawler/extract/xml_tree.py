"""XML parsing and selector evaluation for feeds, sitemaps and other documents.

Selectors use names as the document writes them: ``title`` matches an unprefixed element in any default namespace, and
``media:content`` (``media|content`` in CSS) one with that prefix. A name that the document lacks falls back to one that
differs only in case or prefix: ``pubdate`` matches ``pubDate``, and ``creator`` matches ``dc:creator``.
"""

from __future__ import annotations

import html
import html.entities
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final

import attrs
from lxml import etree
from parsel import Selector as Node

from swarm.apps.crawler.extract.selectors import Selector
from swarm.apps.crawler.extract.xpath import NOT_XML, all_of, first_of, nodes_of

#: XHTML is parsed as HTML, because it is often malformed and selectors omit its namespace.
_XML_TYPE: Final = re.compile(
    r"\s*(?:text/xml|application/xml|[\w.-]+/(?!xhtml)[\w.-]+\+xml)\s*(?:[;,]|$)", re.IGNORECASE
)
_PROLOG: Final = re.compile(
    r"(?:\s+|<!--.*?-->|<\?.*?\?>|<!doctype[^<>\[]*(?:\[.*?\]\s*)?>)*", re.IGNORECASE | re.DOTALL
)
_ROOT: Final = re.compile(r"<([^\W\d][\w:.-]*)")
#: Feeds and sitemaps are often served as text/html, sometimes without a prolog.
_FEEDS: Final = frozenset({"rss", "feed", "rdf:rdf", "urlset", "sitemapindex", "opml"})
#: A feed or sitemap after stray output, such as a PHP warning or extra byte order marks.
_LATE_ROOT: Final = re.compile(
    r"<(?:urlset|sitemapindex|rss|feed)[\s>]|<(?P<html>html|body|!doctype html)", re.IGNORECASE
)
_MAX_STRAY_CHARS: Final = 16_384

#: Feeds contain HTML entities and bare ampersands, which are invalid XML. CDATA sections are skipped.
_AMPERSAND: Final = re.compile(r"<!\[CDATA\[(?:.*?\]\]>|.*)|&(#?\w+;)?", re.DOTALL)
_XML_ENTITIES: Final = frozenset({"amp;", "lt;", "gt;", "quot;", "apos;"})
_USED_PREFIX: Final = re.compile(r"[<\s]([A-Za-z_][\w.-]*):[\w.-]+(?=[\s=>/])")
_DECLARED_PREFIX: Final = re.compile(r"\sxmlns:([\w.-]+)\s*=")
#: The local name in a start tag. CDATA sections and comments are matched so that they are skipped.
_START_TAG: Final = re.compile(
    r"<!\[CDATA\[(?:.*?\]\]>|.*)|<!--(?:.*?-->|.*)|<(?:[\w.-]++:)?([\w.-]++)[\s/>]", re.DOTALL
)

#: Names in an XPath, except functions and axes.
_NAME: Final = re.compile(
    r""""[^"]*"|'[^']*'|\$?(?<![\w.-])(@?)([^\W\d][\w.-]*(?::[^\W\d][\w.-]*)?)(?![\w.-]|\s*\(|::)"""
)


def open_xml(text: str, content_type: str | None) -> XmlPage | None:
    """Parse a document whose content type, prolog or root element indicates XML. Return None for HTML."""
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


def _is_read_in_part(text: str, root: etree._Element, *, is_malformed: bool) -> bool:
    """Return whether the root is never closed, or the parser stopped early, as it does after a stray end tag."""
    if len(root) == 0 or not is_malformed:
        return False
    ends = [match.end() for match in re.finditer(rf"</(?:[\w.-]+:)?{re.escape(_get_local_name(root))}\s*>", text)]
    if not ends:
        return True
    written = Counter(_START_TAG.findall(text, 0, ends[-1]))
    parsed = Counter(map(_get_local_name, root.iter(etree.Element)))
    return any(written[name] > count for name, count in parsed.items())


def _get_local_name(element: etree._Element) -> str:
    return str(element.tag).rpartition("}")[2]


class XmlPage:
    """A leniently parsed XML document.

    Args:
        text: The source from the root element on. Omitting the doctype prevents entity expansion attacks.
    """

    def __init__(self, text: str) -> None:
        text = NOT_XML.sub("", _AMPERSAND.sub(_fix_ampersand, text))
        missing = {match[1] for match in _USED_PREFIX.finditer(text)} - {"xml", "xmlns"}
        missing -= {match[1] for match in _DECLARED_PREFIX.finditer(text)}
        declared = "".join(f' xmlns:{prefix}="unbound:{prefix}"' for prefix in sorted(missing))
        text = _ROOT.sub(rf"\g<0>{declared}", text, count=1)
        parser = etree.XMLParser(recover=True, resolve_entities=False, no_network=True, huge_tree=True)
        root = etree.fromstring(text.encode("utf-8", "replace"), parser)
        #: Elements were lost, because the document is cut off or malformed.
        self.is_truncated = _is_read_in_part(text, root, is_malformed=bool(parser.error_log))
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
        # The parser recovers malformed names such as ":x", which would make a rewritten XPath invalid.
        names = set(filter(_NAME.fullmatch, names))
        self._spelling = {name.rpartition(":")[2].lower(): name for name in sorted(names, reverse=True)}
        self._spelling |= {name.lower(): name for name in names} | {name: name for name in names}
        self._attributes = {name.lower(): name for name in attributes} | {name: name for name in attributes}
        self._root = Node(root=root, type="xml", namespaces=prefixes)

    #: URLs in a feed are relative to the feed's own URL.
    base: Final = None

    def first(self, selector: Selector, name: str) -> str | None:
        """Return the first match of a selector, or None.

        Raises:
            MalformedInput: libxml2 rejects the selector.
        """
        return _Context(self, self._root).first(selector, name)

    def all(self, selector: Selector, name: str) -> list[str]:
        """Return all matches of a selector. Raises the same error as ``first``."""
        return _Context(self, self._root).all(selector, name)

    def elements(self) -> Iterator[tuple[str, str, str, dict[str, str]]]:
        """Yield each element's local name, its parent's local name, its own text and its attributes."""
        for element in self._root.root.iter(etree.Element):
            parent = element.getparent()
            parent_name = "" if parent is None else etree.QName(parent).localname
            yield etree.QName(element).localname, parent_name, (element.text or "").strip(), dict(element.attrib)

    def rows(self, each: Selector, fields: Iterable[Selector]) -> list[_Context]:
        """Return the matches of ``each`` in document order.

        Raises:
            MalformedInput: libxml2 rejects the selector.
        """
        del fields  # unlike in HTML, one tree suits all selectors
        return [_Context(self, node) for node in nodes_of(self._root, self.spelled(each.xml), each, "each")]

    def spelled(self, xpath: str) -> str:
        """Rewrite the names in an XPath to the document's spelling."""
        return _NAME.sub(self._resolve_name, xpath)

    def _resolve_name(self, match: re.Match[str]) -> str:
        sigil, name = match[1], match[2]
        if name is None or match[0].startswith("$"):
            return match[0]
        if sigil:
            return sigil + self._attributes.get(name, self._attributes.get(name.lower(), name))
        local = name.rpartition(":")[2].lower()
        return self._spelling.get(name) or self._spelling.get(name.lower()) or self._spelling.get(local) or name


@attrs.frozen
class _Context:
    page: XmlPage
    node: Node

    def first(self, selector: Selector, name: str) -> str | None:
        return first_of(self.node, self.page.spelled(selector.xml), selector, name)

    def all(self, selector: Selector, name: str) -> list[str]:
        return all_of(self.node, self.page.spelled(selector.xml), selector, name)


def _fix_ampersand(match: re.Match[str]) -> str:
    """Decode an HTML entity that XML lacks, or escape a bare ampersand."""
    entity = match[1]
    if match[0].startswith("<") or (entity is not None and (entity.startswith("#") or entity in _XML_ENTITIES)):
        return match[0]
    return html.escape(html.entities.html5.get(entity, match[0]))
