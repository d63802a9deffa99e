"""Rules that assign quotas to suspicious links. No I/O.

A site can only be endless along a path that keeps returning to the same kind of page. Each link therefore carries a
*trail* of the unproductive pages that led to it, and only a page that resembles one on its own trail can be part of a
trap. The items of a list never do, however alike they are.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable
from typing import Final

import msgspec

from rendezvous.apps.crawler.ledger.frontier.quotas import Quota, kind_of, shorten, terms_of
from swarm.apps.crawler.links.scope import extension_of, is_variant, pattern_of, strip_visitor_parameters
from swarm.content.steps import Progress, Step

#: This many consecutive unproductive pages count as a loop even if they do not resemble each other.
MAX_TRAIL: Final = 8
_EXPORTS: Final = frozenset({"json", "jsonl", "csv", "tsv", "ics", "bib", "patch", "diff"})
_EXPORT_FORMAT: Final = re.compile(r"[?&](?:format|export|output)=(\w+)")
_LIST_SEPARATOR: Final = re.compile(r"[.,]|%2C|%7C")
_MIN_CARRIERS: Final = 10
_TOKEN: Final = re.compile(r"[a-z]+|[0-9]{1,18}")
_YEAR: Final = re.compile(r"(?<!\d)(?:19|20)\d\d(?!\d)")
#: Days and months wrap around, so they are ignored next to a year.
_MAX_DAY: Final = 31


class Trail(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The path by which a crawl reached a link. Stored as JSON."""

    depth: int = 0
    #: Hints from the markup of the linking page.
    is_nofollow: bool = False
    is_action: bool = False
    is_translation: bool = False
    is_scripted: bool = False
    #: The URL is the linking page's URL with additional query parameters.
    is_view: bool = False
    #: The last page with rows on the way here had no new one.
    repeats_rows: bool = False
    #: Hashes of the URL patterns and templates of the pages since the last productive one.
    patterns: tuple[str, ...] = ()
    templates: tuple[str, ...] = ()
    #: The trap quotas of those pages. A new row renews them.
    sponsors: tuple[str, ...] = ()
    #: The quotas of the link itself.
    quotas: tuple[str, ...] = ()
    #: Its task's priority is one below the job's.
    is_demoted: bool = False
    #: Set if the crawl's options asked for this request.
    step: Step | None = None
    #: Set for the page at which a pagination ended.
    progress: Progress | None = None

    @property
    def trap_quotas(self) -> tuple[str, ...]:
        """The quotas that are renewed if this page, or a page that it leads to, has a new row."""
        keys = (*self.sponsors, *(key for key in self.quotas if terms_of(key).guard == "traps"))
        return tuple(dict.fromkeys(keys))

    @property
    def is_suspicious(self) -> bool:
        """True if the page may be in a trap, so that rows alone do not show that it is productive."""
        return self.repeats_rows or self.is_view or bool(self.trap_quotas)

    def keys(self, *kinds: Quota) -> list[str]:
        """Select the link's own quotas by kind."""
        return [key for key in self.quotas if kind_of(key) in kinds]

    def extend(self, url: str, template: str, sponsors: Iterable[str]) -> Trail:
        """Return the trail for the links of an unproductive page."""
        return Trail(
            patterns=(*self.patterns, shorten(pattern_of(url)))[-MAX_TRAIL:],
            templates=(*self.templates, shorten(template))[-MAX_TRAIL:],
            sponsors=tuple(dict.fromkeys((*self.trap_quotas, *sponsors)))[-MAX_TRAIL:],
        )

    def has_pattern(self, url: str) -> bool:
        """Check whether a page on the trail has the pattern of a URL."""
        return bool(self.patterns) and shorten(pattern_of(url)) in self.patterns

    def find_loop(self, url: str, template: str) -> str | None:
        """Return a name for the loop that a page closes, or None if it closes none."""
        if self.has_pattern(url):
            return pattern_of(url)
        if shorten(template) in self.templates:
            return template
        return _directory(url, 1) if len(self.patterns) >= MAX_TRAIL else None


def is_dated(url: str) -> bool:
    """Check whether a URL has a year and another number, as the pages of a calendar do."""
    target = url.split("/", 3)[3]
    return _YEAR.search(target) is not None and sum(token.isdigit() for token in _TOKEN.findall(target)) > 1


def describe_steps(page: str, links: Iterable[str]) -> tuple[list[str], list[int]]:
    """Describe links relative to their page, so that "next month" reads the same in every month.

    Returns:
        The words that the page's URL lacks, and each new number as its distance from the nearest one in that URL.
    """
    own = set(_TOKEN.findall(page.split("/", 3)[3]))
    tokens = {token for link in links for token in _TOKEN.findall(link.split("/", 3)[3])} - own
    origins = sorted(int(token) for token in own if token.isdigit()) or [0]
    numbers = [int(token) for token in tokens if token.isdigit()]
    if is_dated(page):
        numbers = [number for number in numbers if number > _MAX_DAY]
    distances = {min((number - origin for origin in origins), key=abs) for number in numbers}
    return sorted(token for token in tokens if not token.isdigit()), sorted(distances)


def changed_parameters(page: str, link: str) -> set[str]:
    """Return the ``name=value`` pairs that a link adds to its own page's URL; none if it leads to another path."""
    path, _, query = link.partition("?")
    page_path, _, page_query = page.partition("?")
    return set(query.split("&")) - set(page_query.split("&")) if query and path == page_path else set()


def split_values(pairs: Iterable[str]) -> set[str]:
    """Split lists, such as ``colour=red,blue`` or the sort order ``o=2.-1``, into one ``name=value`` pair per item."""
    parts = (pair.partition("=") for pair in pairs)
    return {f"{name}={item.removeprefix('-')}" for name, _, value in parts for item in _LIST_SEPARATOR.split(value)}


def name_parameters(page: str, links: Iterable[str]) -> dict[str, str]:
    """Return the ``name=value`` pairs that links add to their page's path, by the name under which each is stored."""
    pairs = [pair for link in links if "?" in link for pair in changed_parameters(page, link)]
    return {f"value {page.partition('?')[0]} {pair}": pair for pair in split_values(pairs)} if pairs else {}


def find_carriers(links: Iterable[str]) -> dict[str, str]:
    """Map links that share one query with many others to their paths. Lists pass their filters on to items this way."""
    parts = [link.partition("?") for link in links]
    counts = Counter(query for _, _, query in parts if query)
    return {f"{path}?{query}": path for path, _, query in parts if counts[query] >= _MIN_CARRIERS}


def carrier_quota(link: str) -> str:
    """Return the quota of a link that carries another query to a known path."""
    return Quota.VIEW.key(f"{_directory(link, 1)} {pattern_of(link).partition('?')[2]}")


def leads_to_view(page: str, link: str, *, from_view: bool) -> bool:
    """Check whether a link adds parameters to its own page, or changes those of a view. Only views can multiply."""
    return _is_same_path(page, link) and (from_view or not changed_parameters(link, page))


def view_quota(page: str, link: str, known_parameters: set[str]) -> str | None:
    """Return the quota of a link that recombines known values.

    Quotas are per parameter, so that sort links cannot use up the quota for pagination.
    """
    changed = changed_parameters(page, link)
    values = split_values(changed)
    is_subset = not changed and "&" in link and _is_same_path(page, link)
    if not (values <= known_parameters and (is_subset or len(values) > len(changed) or is_variant(link, page))):
        return None
    names = sorted({pair.partition("=")[0] for pair in changed})
    return Quota.VIEW.key(f"{pattern_of(page.partition('?')[0])} {names}")


def feed_quota(url: str) -> str:
    """Return the quota shared by a site's feeds at the same path depth."""
    return Quota.FEED.key(f"{_directory(url, 0)} {url.partition('?')[0].count('/')}")


def type_quota(url: str, *, is_media: bool) -> str:
    """Return the quota shared by URLs that probably have the same content type."""
    requested = _EXPORT_FORMAT.search(url)
    extension = requested[1] if requested else extension_of(url)
    if is_media or requested or extension in _EXPORTS:
        return (Quota.MEDIA if is_media else Quota.EXPORT).key(f"{_directory(url, 3)} {extension}")
    return Quota.DOWNLOAD.key(pattern_of(url))


def drop_identifiers(originals: Iterable[str]) -> set[str]:
    """Drop the links whose "session" has several values for one URL on one page: it identifies the content."""
    groups: dict[str, list[str]] = {}
    for url in originals:
        groups.setdefault(strip_visitor_parameters(url), []).append(url)
    return {
        url
        for group in groups.values()
        if len({strip_visitor_parameters(variant, keep_session=True) for variant in group}) == 1
        for url in group
    }


def original_quota(original: str, stripped: str) -> str:
    """Return the quota shared by URLs that lose the same parameters."""
    names = sorted({pair.partition("=")[0] for pair in changed_parameters(stripped, original)})
    path = stripped.partition("?")[0]
    # Each top-level script, such as /story, may give a parameter its own meaning. Slugs share their directory's.
    is_script = path.count("/") == len("///") and "-" not in path.rpartition("/")[2]
    return Quota.ORIGINAL.key(f"{pattern_of(path) if is_script else _directory(path, 1)} {names}")


def _is_same_path(page: str, link: str) -> bool:
    return link.startswith(f"{page.partition('?')[0]}?")


def _directory(url: str, levels: int) -> str:
    """Return the host and the first directories of a URL, with their numbers generalised."""
    _, _, host, *directories, _ = url.partition("?")[0].split("/")
    return f"{host}/{pattern_of('/'.join(directories[:levels]))}"
