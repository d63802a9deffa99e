"""Analysis of a finished crawl: rows by URL pattern, and options that would remove junk. No I/O.

An option is suggested only if replaying the crawl's link graph with it still reaches every distinct row, apart from
those of ``noindex`` views, of pages' sources and of list pages that match only a few fields.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence, Set
from typing import Final

import attrs

from swarm.apps.crawler.links.scope import extension_of, matches
from swarm.wire import CrawlRules

#: A path segment with more values than this is an identifier.
_MAX_LITERALS: Final = 12
_MAX_CANDIDATES: Final = 200
_MAX_GLOBS: Final = 6
#: A glob is worth suggesting if it saves this many requests and this share of all, or this share of the rows is junk.
_MIN_REQUESTS: Final = 20
_MIN_REQUEST_SHARE: Final = 0.1
_MIN_JUNK_SHARE: Final = 0.01
#: With fewer distinct rows than this, the fields don't identify an item ("in stock"), and equal rows aren't junk.
_MIN_DISTINCT_SHARE: Final = 0.8
_MIN_DISTINCT_ROWS: Final = 5
_PAGING: Final = re.compile(r"p|pg|paged?|page_?n\w+|start|offset", re.IGNORECASE)
_NUMBER: Final = re.compile(r"\d")
#: A parameter whose value is a word, such as ``do=diff``.
_VIEW_PARAMETER: Final = re.compile(r"(?<=[?&;])[\w-]+=[A-Za-z_-]+(?=[&;]|$)")
#: A parameter without a value, such as ``?print``.
_FLAG: Final = re.compile(r"(?<=[?&;])[A-Za-z][A-Za-z_-]+(?=[&;]|$)")
_SOURCE_EXTENSIONS: Final = ("txt", "md", "rst")


@attrs.frozen(kw_only=True)
class CrawledPage:
    """A node of the link graph."""

    links: Sequence[str] = ()
    nofollow: Sequence[str] = ()
    rows: Sequence[Hashable] = ()
    noindex: bool = False
    #: The fields with a value, if the page has one row.
    fields: frozenset[str] = frozenset()


@attrs.frozen(kw_only=True)
class Suggestion:
    """Options for the next crawl, and what they would have removed from this one."""

    exclude: tuple[str, ...]
    extract_from: str | None
    requests: int
    rows: int
    #: The distinct rows among them that no remaining page has. They come from ``noindex`` views and pages' sources.
    noindex_rows: int


def group_by_pattern(urls: Iterable[str]) -> dict[str, list[str]]:
    """Group URLs by glob. Parameter values, and path segments with digits or many values, become ``*``."""
    paths = {url: url.partition("?")[0].split("/")[3:] for url in urls}
    for level in range(max(map(len, paths.values()), default=0)):
        siblings: dict[tuple[str, ...], list[list[str]]] = {}
        for path in paths.values():
            if len(path) > level and path[level]:
                siblings.setdefault(tuple(path[:level]), []).append(path)
        for group in siblings.values():
            counts = Counter(path[level] for path in group)
            for path in group:
                is_rare = len(counts) > _MAX_LITERALS and counts[path[level]] * _MAX_LITERALS < len(group)
                if is_rare or (len(counts) > 1 and _NUMBER.search(path[level])):
                    path[level] = "*"
    groups: dict[str, list[str]] = {}
    for url, path in paths.items():
        query = "&".join(f"{name}=*" for name in _parameter_names(url))
        groups.setdefault(f"/{'/'.join(path)}{'?' if query else ''}{query}", []).append(url)
    return groups


def suggest_options(pages: Mapping[str, CrawledPage], rules: CrawlRules) -> Suggestion | None:
    """Find options that remove repeated rows, ``noindex`` views of other pages, and pages that lead nowhere."""
    rows = {url: set(page.rows) for url, page in pages.items() if page.rows}
    indexed = {url: page_rows for url, page_rows in rows.items() if not _is_noindex_view(url, pages[url])}
    if sum(not pages[url].noindex for url in rows) >= _MIN_DISTINCT_ROWS:  # private sites mark every page
        rows = indexed
    sources = find_page_sources(pages)
    rows = {url: page_rows for url, page_rows in rows.items() if url not in sources}
    if not rows:
        return None
    replay = _Replay(pages, rules, rows)
    suggestion = replay.search()
    remaining = replay.count_rows(pages) - (suggestion.rows if suggestion else 0)
    if len(replay.wanted) >= max(_MIN_DISTINCT_ROWS, _MIN_DISTINCT_SHARE * remaining):
        return suggestion
    return _Replay(pages, rules, {url: {(url, row) for row in page_rows} for url, page_rows in rows.items()}).search()


def find_page_sources(pages: Mapping[str, CrawledPage]) -> set[str]:
    """Return the text files that a page of the same name links to, as Sphinx's "Show source" does."""
    return {
        link
        for url, page in pages.items()
        if page.rows and extension_of(url) not in _SOURCE_EXTENSIONS
        for link in page.links
        if link.endswith(_SOURCE_EXTENSIONS) and extension_of(link) in _SOURCE_EXTENSIONS
        if _read_stem(link) in (_read_stem(url), "index" if url.endswith("/") else None)
    }


def _read_stem(url: str) -> str:
    return url.rstrip("/").rpartition("/")[2].partition(".")[0]


def suggest_required_field(pages: Mapping[str, CrawledPage]) -> tuple[str, list[str]] | None:
    """Find a field that only lists lack, and those pages: they match at most half of the fields and have other URLs."""
    fields = {url: page.fields for url, page in pages.items() if page.rows and page.fields}
    most = max(map(len, fields.values()), default=0)
    lists = [url for url, names in fields.items() if len(names) <= most / 2]
    items = fields.keys() - lists
    if len(lists) < 2 or len(items) < _MIN_DISTINCT_ROWS:
        return None
    groups = group_by_pattern(fields).values()
    # An item among others may just lack a value.
    if any(not items.isdisjoint(urls) and not items.issuperset(urls) for urls in groups):
        return None
    names = frozenset.intersection(*(fields[url] for url in items)).difference(*(fields[url] for url in lists))
    return (min(names), lists) if names else None


def _is_noindex_view(url: str, page: CrawledPage) -> bool:
    """Recognise edit forms, histories and old revisions. Later pages of lists may be ``noindex`` but have data."""
    names = _parameter_names(url)
    return page.noindex and len(page.rows) == 1 and bool(names) and not any(map(_PAGING.fullmatch, names))


class _Replay:
    """A greedy search for globs, given the rows that must be kept."""

    def __init__(self, pages: Mapping[str, CrawledPage], rules: CrawlRules, rows: Mapping[str, Set[Hashable]]) -> None:
        self._pages = pages
        self._links = {
            url: (*page.links, *page.nofollow) if rules.follow_nofollow else page.links for url, page in pages.items()
        }
        self._rows = rows
        self.wanted = self._distinct(pages)
        self._starts = set(rules.start) & pages.keys()
        # Pages without a known way to them, such as those of an earlier crawl, can't be cut off by excluding others.
        self._roots = self._starts | (pages.keys() - self._reach(self._starts, pages.keys()))

    def search(self) -> Suggestion | None:
        """Return the options that are worth suggesting, if any."""
        kept, exclude = set(self._pages), list[str]()
        min_requests = max(_MIN_REQUESTS, _MIN_REQUEST_SHARE * len(kept))
        min_junk = max(2, _MIN_JUNK_SHARE * len(self.wanted))
        candidates = Counter(glob for url in self._pages for glob in _candidate_globs(url))
        candidates.update(f"*{pair}*" for url in self._list_repeats() for pair in _VIEW_PARAMETER.findall(url))
        for glob, count in candidates.most_common(_MAX_CANDIDATES):
            if count < min(min_junk, min_requests) or len(exclude) == _MAX_GLOBS:
                break
            allowed = {url for url in kept if url in self._starts or not matches(url, (glob,))}
            removed = kept - allowed
            if (len(removed) >= min_requests or self.count_rows(removed) >= min_junk) and self._is_complete(allowed):
                reached = self._reach(self._roots, allowed)
                if self._is_complete(reached):
                    kept = reached
                    exclude.append(glob)
        extract_from, sources = None, kept
        glob = max((groups := group_by_pattern(kept)), key=lambda name: len(self._distinct(groups[name])))
        matching = {url for url in kept if matches(url, (glob,))}
        if self._is_complete(matching) and self.count_rows(kept - matching) >= min_junk:
            extract_from, sources = glob, matching
        if not (exclude or extract_from):
            return None
        rows = self.count_rows(self._pages.keys() - sources)
        lost = {row for page in self._pages.values() for row in page.rows}
        lost.difference_update(*(self._pages[url].rows for url in sources))
        return Suggestion(
            exclude=tuple(exclude),
            extract_from=extract_from,
            requests=len(self._pages) - len(kept),
            rows=rows,
            noindex_rows=len(lost),
        )

    def _list_repeats(self) -> Iterator[str]:
        """Yield the pages that add no row to those nearer to the start."""
        seen: set[Hashable] = set()
        for url in self._walk(self._roots, self._pages.keys()):
            if seen.issuperset(rows := self._rows.get(url, ())):
                yield url
            seen.update(rows)

    def count_rows(self, urls: Iterable[str]) -> int:
        """Count the rows of pages, junk included."""
        return sum(len(self._pages[url].rows) for url in urls)

    def _distinct(self, urls: Iterable[str]) -> set[Hashable]:
        return {row for url in urls for row in self._rows.get(url, ())}

    def _is_complete(self, urls: Iterable[str]) -> bool:
        return len(self._distinct(urls)) == len(self.wanted)

    def _reach(self, roots: Set[str], allowed: Set[str]) -> set[str]:
        return set(self._walk(roots, allowed))

    def _walk(self, roots: Set[str], allowed: Set[str]) -> Iterable[str]:
        """Return the pages that can be reached, breadth first and in the order of their links."""
        reached = dict.fromkeys(level := sorted(roots & allowed))
        while level:
            links = (link for url in level for link in self._links[url] if link in allowed and link not in reached)
            reached |= dict.fromkeys(level := [*dict.fromkeys(links)])
        return reached


def _candidate_globs(url: str) -> Iterable[str]:
    """List globs that match a URL: by parameter, by directory, by namespace, by last segment and by extension."""
    path, mark, _ = f"/{url.split('/', 3)[3]}".partition("?")
    globs = [f"*{name}=*" for name in _parameter_names(url)]
    globs += [f"*{flag[0]}{'*' if flag.end() < len(url) else ''}" for flag in _FLAG.finditer(url)]
    globs += [f"{path[: match.end()]}*" for match in re.finditer(r"(?<=.)[/:]", path)]
    globs.append(f"{path}?*" if mark else f"*{path[path.rstrip('/').rfind('/') :]}")
    if extension := extension_of(url):
        globs.append(f"*.{extension}*")
    return dict.fromkeys(globs)


def _parameter_names(url: str) -> list[str]:
    return [pair.partition("=")[0] for pair in re.split("[&;]", url.partition("?")[2]) if "=" in pair]
