"""Link extraction from pages, feeds and sitemaps.

Every HTTP link is reported once, in document order. The root decides which ones to follow.
"""

from __future__ import annotations

import functools
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from typing import Final
from urllib.parse import quote

from msgspec import Struct
from msgspec.structs import replace

from swarm.apps.crawler.extract.actions import is_action_element
from swarm.apps.crawler.extract.fingerprint import fingerprint
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.load_more import MIN_ROWS, find_button
from swarm.apps.crawler.extract.page_data import encode_query
from swarm.apps.crawler.extract.script_links import Target, list_targets
from swarm.apps.crawler.extract.xml_tree import XmlPage
from swarm.apps.crawler.links.scope import strip_visitor_parameters
from swarm.apps.crawler.links.skips import Skip
from swarm.content.losses import LossCode, LossLog
from swarm.content.outlinks import MAX_LINKS, MAX_PROBLEMS, Outlinks
from swarm.errors import MalformedInput
from swarm.system.net.urls import MAX_URL_CHARACTERS, canonical, host_of, join_url, route_of

#: Embedded content of another type, such as a video, is not a document. ``[href]`` also matches SVG's ``xlink:href``.
_LINKS: Final = (
    "a[href], area[href], iframe[src], frame[src], link[href], "
    ':is(embed[src], object[data]):is([type*="pdf" i], [type*="html" i], :not([type]))'
)
_FEED_TYPE: Final = re.compile(r"(?:application|text)/(?:(?:rss|atom|rdf)\+)?xml\s*(?:;|$)", re.IGNORECASE)
_NOT_HTTP: Final = re.compile(r"#(?![/!])|(?!https?:)[a-z][a-z0-9+.-]*:", re.IGNORECASE)
#: A path that URL parsing and canonicalization leave as it is: no scheme, host, query, escape or dot segment.
_PLAIN_PATH: Final = re.compile(r"/?+(?:[\w~+,=-][\w.~+,=-]*+/?+)++", re.ASCII)
_URL_LINE: Final = re.compile(r"^[ \t\ufeff]*(https?://[^\s<>\"]+)[ \t]*\r?$", re.MULTILINE)
#: Once a text is known to list URLs, these may also be relative or have spaces, as in an XML sitemap.
_LISTED_URL: Final = re.compile(r"^[ \t\ufeff]*((?:https?://|/\w)[^\t\r\n<>]*)", re.MULTILINE | re.IGNORECASE)
#: Like a translation, such a link is fetched without cookies, because a site may store the currency in its session.
_CURRENCY_SWITCH: Final = re.compile(r"[?&](?:set_?)?(?:currency(?:_?code)?|curr?|ccy)=[a-z]{3}(?:&|$)", re.IGNORECASE)
_MAX_INVALID_URL_CHARS: Final = 200
_HEADINGS: Final = "h1[id], h2[id], h3[id], h4[id], h5[id], h6[id]"
#: A hash route that may name a heading, such as ``#/guide?id=install``.
_ROUTE_ID: Final = re.compile(r"(#[^?#]*)\?id=[^&]*$")


class _Reference(Struct, frozen=True, gc=False):
    href: str
    is_nofollow: bool = False
    is_feed: bool = False
    is_action: bool = False
    is_sitemap: bool = False
    is_translation: bool = False
    is_scripted: bool = False

    def list_names(self) -> Iterator[str]:
        """Yield the fields of ``Outlinks`` that describe this reference."""
        if self.is_feed:
            yield "feeds"
        if self.is_action:
            yield "actions"
        if self.is_translation:
            yield "translations"
        if self.is_scripted:
            yield "scripted"


def extract_links(
    page: HtmlPage | XmlPage,
    text: str,
    records: bytes,
    *,
    url: str,
    is_sitemap: bool = False,
    encoding: Callable[[], str] = lambda: "utf-8",
    keep_routes: bool = False,
    finds_actions: bool = True,
    trusts_rows: bool = False,
    is_truncated: bool = False,
    losses: LossLog | None = None,
) -> Outlinks:
    """Extract the links and the fingerprint of a response.

    Args:
        page: The parsed response.
        text: Its decoded source.
        records: Its rows as JSON Lines, or empty.
        url: Its final URL.
        is_sitemap: Accept a plain list of URLs as a sitemap.
        encoding: Returns the Python name of the page's encoding.
        keep_routes: Treat hash routes as separate pages. Otherwise they are reported as problems.
        finds_actions: Report the links that look like actions, which matter only in a crawl with credentials.
        trusts_rows: See ``fingerprint``.
        is_truncated: The response is gzip data that is cut off.
        losses: Counts the problems that exceed the limit.
    """
    add_links = functools.partial(_add_links, url=url, keep_routes=keep_routes, losses=losses or LossLog())
    if isinstance(page, XmlPage):
        return add_links(Outlinks(), _xml_references(page), base=url, is_truncated=page.is_truncated)
    if is_sitemap and _URL_LINE.search(text):
        return add_links(Outlinks(), _text_references(text, is_truncated), base=url, is_truncated=is_truncated)
    directives = {
        word
        for meta in page.elements('meta[name="robots" i][content]')
        for word in re.split(r"[\s,]+", (meta.attributes.get("content") or "").lower())
    }
    base = _resolve(url, page.base) or url
    canonicals = (
        _resolve(base, link.attributes.get("href"), keep_route=keep_routes)
        for link in page.elements("link[rel=canonical][href]")
    )
    noindex = bool(directives & {"noindex", "none"})
    name = canonical(url, keep_route=keep_routes)
    nofollow = bool(directives & {"nofollow", "none"})
    references: list[_Reference] = []
    if not is_sitemap:
        encoding = functools.cache(encoding)
        references += _html_references(page, encoding, nofollow, finds_actions)
        references += _target_references(list(list_targets(page, text)), [*references], encoding, base, nofollow)
    if keep_routes:
        references = _drop_heading_ids(references, page, url=name)
    is_list = records.count(b"\n") >= MIN_ROWS and not is_sitemap
    has_button = is_list and not page.elements("[rel~=next i]") and find_button(page, must_be_sure=True)
    outlinks = fingerprint(
        page, text, records, url=name, canonical=next(canonicals, None), noindex=noindex, trusts_rows=trusts_rows
    )
    if has_button:
        outlinks = replace(outlinks, problems={url: Skip.UNPRESSED_BUTTON})
    return add_links(outlinks, references, base=base, is_truncated=is_truncated)


def _drop_heading_ids(references: list[_Reference], page: HtmlPage, *, url: str) -> list[_Reference]:
    """Remove ``?id=`` from hash routes if the page links to one of its own headings in that way.

    Other applications use the same parameter to select an item, so the URL alone does not tell.
    """
    route = route_of(url)
    own_path = route.partition("?")[0] or "#/"
    ids = (node.attributes["id"] or "" for node in page.elements(_HEADINGS))
    anchors = {route_of(f"{own_path}?id={name}") for name in ids if not name.isdigit()} - {route, ""}
    if anchors.isdisjoint(route_of(reference.href) for reference in references):
        return references
    return [replace(reference, href=_ROUTE_ID.sub(r"\1", reference.href)) for reference in references]


def _add_links(
    outlinks: Outlinks,
    references: Iterable[_Reference],
    *,
    url: str,
    base: str,
    keep_routes: bool,
    is_truncated: bool,
    losses: LossLog,
) -> Outlinks:
    """Resolve references and sort them into the fields of ``outlinks``."""
    links: dict[str, None] = {}
    lists: dict[str, dict[str, None]] = defaultdict(dict)
    routes: dict[str, str] = {}
    invalid: dict[str, str] = {}
    seen: set[str] = set()
    origin, directory = _split_base(base)
    for reference in dict.fromkeys(references):
        href = reference.href.strip()
        if origin and len(directory) + len(href) <= MAX_URL_CHARACTERS and _PLAIN_PATH.fullmatch(href):
            original: str | None = (origin if href[0] == "/" else directory) + href
        elif not href or _NOT_HTTP.match(href):
            continue
        else:
            original = _resolve(base, href, keep_route=keep_routes)
        if original is None:
            invalid[quote(href, safe="%/:?#[]@&=", errors="replace")[:_MAX_INVALID_URL_CHARS]] = Skip.INVALID
            continue
        if not keep_routes and "#" in href:
            if (route := route_of(href)) and host_of(original) == host_of(url):
                routes[(original + route)[:MAX_URL_CHARACTERS]] = Skip.ROUTE
            if href.startswith("#"):
                continue
        seen.add(original)
        if len(seen) > MAX_LINKS:
            is_truncated = True
            break
        if reference.is_sitemap:
            lists["sitemaps"][original] = None
            continue
        link = strip_visitor_parameters(original)
        if link != original:
            lists["originals"][original] = None
        if reference.is_nofollow:
            lists["nofollow"][link] = None
        else:
            links[link] = None
        for name in reference.list_names():
            lists[name][link] = None
    scripted = {link: None for link in lists["scripted"] if link not in lists["actions"]}
    lists["scripted"] = scripted
    lists["actions"] |= scripted  # ``Outlinks`` stores them as a subset of the actions
    lists["nofollow"] = {link: None for link in lists["nofollow"] if link not in links}
    fields = {name: tuple(urls) for name, urls in lists.items()}
    problems = outlinks.problems | _limit_problems(routes | invalid, losses)  # routes first: they may have rows
    if is_truncated:
        problems[url] = Skip.INCOMPLETE
    return replace(outlinks, links=tuple(links), problems=problems, **fields)


def _limit_problems(problems: dict[str, str], losses: LossLog) -> dict[str, str]:
    losses.add(LossCode.UNLISTED_LINK, max(len(problems) - MAX_PROBLEMS, 0))
    return dict(islice(problems.items(), MAX_PROBLEMS))


def _split_base(base: str) -> tuple[str, str]:
    """Return the prefixes of absolute and of relative paths, or empty strings if the base is invalid."""
    directory = _resolve(base, "./") or ""
    return "/".join(directory.split("/", 3)[:3]), directory


def _resolve(base: str, href: str | None, *, keep_route: bool = False) -> str | None:
    try:
        return canonical(join_url(base, href or ""), keep_route=keep_route)
    except MalformedInput:
        return None


def _html_references(
    page: HtmlPage, encoding: Callable[[], str], nofollow: bool, finds_actions: bool
) -> Iterator[_Reference]:
    for node in page.elements_with_frames(_LINKS):
        attributes = node.attributes
        rel = (attributes["rel"] or "").lower().split() if "rel" in attributes else ()
        is_feed = "alternate" in rel and _FEED_TYPE.match(attributes.get("type") or "") is not None
        if node.tag == "link" and not (is_feed or "hreflang" in attributes or "next" in rel or "prev" in rel):
            continue
        href = _normalize(attributes.get("href") or _read_other_target(attributes), encoding)
        is_action = finds_actions and is_action_element(node)
        is_nofollow = nofollow or "nofollow" in rel
        is_translation = "?" in href and ("hreflang" in attributes or _CURRENCY_SWITCH.search(href) is not None)
        yield _Reference(
            href, is_nofollow=is_nofollow, is_feed=is_feed, is_action=is_action, is_translation=is_translation
        )


def _read_other_target(attributes: dict[str, str | None]) -> str:
    return attributes.get("src") or attributes.get("data") or attributes.get("xlink:href") or ""


def _target_references(
    targets: list[Target], links: list[_Reference], encoding: Callable[[], str], base: str, nofollow: bool
) -> Iterator[_Reference]:
    """Yield the targets that are not among the links. A link says more about its URL than a script does."""
    if not targets:
        return
    linked = {_resolve(base, href, keep_route=True) for href in {link.href for link in links}}
    for target in targets:
        href = _normalize(target.href, encoding)
        if _resolve(base, href, keep_route=True) not in linked:
            yield _Reference(
                href,
                is_nofollow=nofollow or target.is_nofollow,
                is_action=target.is_action,
                is_scripted=target.is_scripted,
            )


def _normalize(href: str, encoding: Callable[[], str]) -> str:
    """Encode a reference's query, and drop its anchor, so that links to the sections of a page are resolved once."""
    if "#" not in href and "?" not in href:
        return href
    target, mark, fragment = href.partition("#")
    route = fragment if fragment.startswith(("/", "!")) else ""
    return encode_query(target, encoding) + mark + route if target or route else ""


def _text_references(text: str, is_truncated: bool) -> Iterator[_Reference]:
    """Collect the references of a text sitemap. A last line that is cut off would be another URL."""
    return map(_Reference, _LISTED_URL.findall(text.rpartition("\n")[0] if is_truncated else text))


def _is_permalink(guid: str, attributes: Mapping[str, str]) -> bool:
    return guid.startswith("http") and attributes.get("isPermaLink") != "false"


def _xml_references(page: XmlPage) -> list[_Reference]:
    """Collect the references of a sitemap, a sitemap index or a feed."""
    references: list[_Reference] = []
    for name, parent, text, attributes in page.elements():
        if (parent, name) in {("sitemap", "loc"), ("sitemapindex", "sitemap")}:
            references.append(_Reference(text, is_sitemap=True))
        elif (parent, name) == ("url", "loc") or (name == "guid" and _is_permalink(text, attributes)):
            references.append(_Reference(text))
        elif name == "link":
            is_page = attributes.get("rel", "alternate") in {"alternate", "next"}
            references.append(_Reference(attributes["href"] if "href" in attributes and is_page else text))
    return references
