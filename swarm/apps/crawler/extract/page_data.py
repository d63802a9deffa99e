"""Data that needs no selector: a response's JSON, and a page's JSON-LD, links and main content."""

from __future__ import annotations

import contextlib
import html
import json
import re
from collections.abc import Callable, Iterator
from functools import cached_property, lru_cache, partial
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote, urljoin

import orjson

from swarm.apps.crawler.extract.errors import ExtractionError

if TYPE_CHECKING:
    from selectolax.lexbor import LexborNode

    from swarm.apps.crawler.extract.html_tree import HtmlPage
    from swarm.apps.crawler.extract.numbers.context import NumberContext
    from swarm.apps.crawler.extract.xml_tree import XmlPage

#: Prefixes that protect a JSON response against cross-site script inclusion.
_GUARDS: Final = (")]}',", ")]}'", "while(1);", "for(;;);")
#: Keys that hold the next page's URL, reduced to lowercase letters: ``next``, Laravel's ``next_page_url``,
#: ``@odata.nextLink``. HAL and JSON:API nest them in an object.
_NEXT: Final = frozenset({"next", "nexturl", "nexthref", "nextlink", "nextpage", "nextpageurl", "odatanextlink"})
MAX_NEXT_DEPTH: Final = 3
#: A URL, or a path from the root, that ``urljoin`` does not normalise: it has no dot segment or empty part.
_PLAIN_URL: Final = re.compile(
    r"(?P<origin>https?://[\w.:-]++)?(?:/[\w%~+,=@-][\w%~+,=@.-]*+)++/?(?:\?[\w%~+,=&.-]++)?", re.ASCII
)
_NON_ASCII: Final = re.compile(r"[^\x00-\x7f]+")
_LINKED_DATA: Final = 'script[type*="application/ld+json" i]'
_LANGUAGE_META: Final = 'meta[http-equiv="content-language" i], meta[property="og:locale"]'
_DIGITS_TO_ZERO: Final = bytes.maketrans(b"123456789", b"0" * 9)


class PageData:
    """The data of one response. Each property is computed on first use.

    Args:
        page: The parsed tree.
        text: The decoded body.
        url: The response's URL.
        content_type: Its ``Content-Type`` header.
        pdf_text: The plain text of the PDF that ``page`` and ``text`` were made from, if any.
        warning: What is missing from that text.
        encoding: Returns the Python name of the page's encoding.
    """

    def __init__(
        self,
        page: HtmlPage | XmlPage,
        text: str,
        url: str,
        content_type: str | None = None,
        *,
        pdf_text: str | None = None,
        warning: str = "",
        encoding: Callable[[], str] = lambda: "utf-8",
    ) -> None:
        self.warning = warning
        #: Set by a ``json:`` filter whose result may be incomplete, because its input is cut off.
        self.has_cut_json = False
        self._pdf_text = pdf_text
        self._page = page
        self._text = text
        self.url = url
        self.encoding = encoding
        self._content_type = content_type or ""

    @cached_property
    def base_url(self) -> str:
        """The URL that relative links are resolved against."""
        return absolute(self._page.base or "", self.url)

    def resolve(self, href: str) -> str:
        """Return the URL that a browser requests for a link of this page."""
        return absolute(href if href.isascii() else encode_query(href, self.encoding), self.base_url)

    @property
    def source(self) -> str:
        """The decoded response."""
        return self._text

    @property
    def is_pdf(self) -> bool:
        """True for an unread PDF, whose bytes must not be mistaken for text."""
        return is_pdf(self._text)

    @property
    def is_html(self) -> bool:
        """False if the response declares another type, such as a text file that quotes HTML."""
        return "html" in (self._content_type or "html").lower()

    @property
    def is_json(self) -> bool:
        """True if the response is a JSON object or array, whatever type it declares."""
        return _strip_guards(self._text)[:1] in ("{", "[") and isinstance(self.json, dict | list)

    @cached_property
    def json(self) -> Any:
        """The value of a JSON response, or None for any other response.

        Raises:
            ExtractionError: The JSON is cut off.
        """
        text = _strip_guards(self._text)
        if text[:1] in ("", "<"):
            return None
        value, is_truncated = parse_json(text)
        if is_truncated and text[0] in "{[":
            raise ExtractionError(f"the JSON response is cut off after {len(text)} characters", reason="truncated_json")
        return value

    @cached_property
    def jsonld(self) -> list[Any]:
        """The top-level JSON-LD nodes, including those of a ``@graph``."""
        from swarm.apps.crawler.extract.linked_data import list_nodes

        return list_nodes([read_json(script.text()) for script in self._select(_LINKED_DATA)])

    @cached_property
    def jsonld_by_type(self) -> dict[str, list[Any]]:
        """The JSON-LD nodes by type, including nested ones such as the ``Offer`` of a ``Product``."""
        from swarm.apps.crawler.extract.linked_data import index_by_type

        return index_by_type(self.jsonld)

    @cached_property
    def numbers(self) -> NumberContext:
        """The context in which the page's numbers are read."""
        from swarm.apps.crawler.extract.html_tree import HtmlPage
        from swarm.apps.crawler.extract.numbers.context import NumberContext

        page = self._page
        text = self._text  # a reference to self would be a cycle, which keeps the tree in memory
        if not isinstance(page, HtmlPage):
            return NumberContext()
        return NumberContext(partial(_read_language, page), lambda: HtmlPage(text).take_text())

    @cached_property
    def links(self) -> list[dict[str, str]]:
        """The URL, text and ``rel`` of each link of an HTML page, in document order."""
        return [
            {
                "url": self.resolve((link.attrs["href"] or "").strip()),
                "text": " ".join(link.text(deep=True).split()),
                "rel": " ".join((link.attributes.get("rel") or "").split()),
            }
            for link in self._select("a[href], area[href]")
        ]

    @cached_property
    def markdown(self) -> str | None:
        """The main content as Markdown, or None if there is none. A plain-text response is returned as it is."""
        if self._pdf_text is not None:
            return self._pdf_text
        from swarm.apps.crawler.extract.markdown import to_markdown

        return to_markdown(self._text, resolve_url=self.resolve, content_type=self._content_type)

    def convert_to_markdown(self, fragment: str) -> str | None:
        """Return all of an HTML fragment from this page as Markdown, or None if it is empty."""
        from swarm.apps.crawler.extract.main_content import parse_selection
        from swarm.apps.crawler.extract.markdown import convert_element

        return convert_element(parse_selection(fragment), self.resolve, page=self._text)

    def list_unreadable_jsonld(self) -> list[str]:
        """Return the JSON-LD scripts that have properties, but are cut off or give no object."""
        scripts = (script.text() for script in self._select(_LINKED_DATA))
        parsed = ((script, *parse_json(script)) for script in scripts if ":" in script)
        return [script for script, value, is_truncated in parsed if is_truncated or not isinstance(value, dict | list)]

    def _select(self, css: str) -> list[LexborNode]:
        from swarm.apps.crawler.extract.html_tree import HtmlPage

        return self._page.elements(css) if isinstance(self._page, HtmlPage) else []


def _read_language(page: HtmlPage) -> str:
    attributes = page.elements("html")[0].attributes
    if language := attributes.get("lang") or attributes.get("xml:lang"):
        return language
    return next((meta.attributes.get("content") or "" for meta in page.elements(_LANGUAGE_META)), "")


def next_pages(data: Any, *, within: int = MAX_NEXT_DEPTH) -> Iterator[str]:
    """Yield the next-page URLs of a JSON response. Items of lists are not searched."""
    if not isinstance(data, dict) or not within:
        return
    for name, value in data.items():
        if "".join(filter(str.isalpha, name.lower())) in _NEXT:
            url = value.get("href") if isinstance(value, dict) else value
            if isinstance(url, str) and url.startswith(("http://", "https://", "/", "?")):  # else it is a token
                yield url
        else:
            yield from next_pages(value, within=within - 1)


def starts_as_pdf(body: bytes) -> bool:
    """Do the same as ``is_pdf``, for a body that has not been decoded."""
    return is_pdf(body[:64].decode("utf-8-sig", "replace"))


def is_pdf(text: str) -> bool:
    """Return whether a decoded body starts with the PDF signature."""
    return text[:64].lstrip().startswith("%PDF-")


def read_json(text: str) -> Any:
    """Parse JSON, malformed JSON or the literals in a script. Several values give a list, and none gives None."""
    return parse_json(text)[0]


def _strip_guards(text: str) -> str:
    text = text.strip("\ufeff \t\r\n")
    for guard in _GUARDS:
        text = text.removeprefix(guard)
    return text.lstrip()


def parse_json(text: str) -> tuple[Any, bool]:
    """Return the result of ``read_json``, and whether the text ends in the middle of it."""
    text = _strip_guards(text)
    if '"' not in text and "&quot;" in text:
        text = html.unescape(text)
    with contextlib.suppress(orjson.JSONDecodeError):
        return _load_json(text), False
    if len(lines := text.splitlines()) > 1:  # JSON Lines
        with contextlib.suppress(orjson.JSONDecodeError):
            return [_load_json(line) for line in lines if line.strip()], False
    from swarm.apps.crawler.extract.lenient_json import LenientReader

    reader = LenientReader(text)
    values = reader.read_all()
    return values[0] if len(values) == 1 else values or None, reader.is_truncated


def _load_json(text: str) -> Any:
    """Parse strict JSON. An integer beyond 64 bits, which orjson would round, becomes a string."""
    value = orjson.loads(text)
    shape = text.encode().translate(_DIGITS_TO_ZERO)  # several times faster than a regular expression
    if b"0" * 20 in shape or b"-" + b"0" * 19 in shape:
        from swarm.apps.crawler.extract.lenient_json import read_integer

        with contextlib.suppress(RecursionError):
            return json.loads(text, parse_int=read_integer)
    return value


@lru_cache(maxsize=16)
def _resolve_root(base_url: str) -> str:
    return urljoin(base_url, "/")


def encode_query(href: str, encoding: Callable[[], str]) -> str:
    """Escape the query in the page's encoding, as browsers do (WHATWG URL standard)."""
    target, hash_mark, fragment = href.partition("#")
    head, mark, query = target.partition("?")
    if query.isascii() or encoding().startswith("utf"):
        return href
    query = _NON_ASCII.sub(lambda match: quote(match[0].encode(encoding(), "xmlcharrefreplace")), query)
    return head + mark + query + hash_mark + fragment


def absolute(url: str, base_url: str) -> str:
    """Resolve a URL against a base URL."""
    try:
        if plain := _PLAIN_URL.fullmatch(url):  # urljoin is slow, and a list has hundreds of URLs
            return url if plain["origin"] else _resolve_root(base_url) + url[1:]
        return urljoin(base_url, url)
    except ValueError:  # an invalid URL, such as http://[
        return url
