"""Detection of bad runs: finished jobs that lost access to the site or lost their rows.

A few members-only pages are normal, and so are a few pages that become empty. Each rule therefore looks for a change,
either within the run or since the baseline (the last good run), or for a run that got almost nothing.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import Final

import attrs

from swarm.apps.crawler.links.patterns import FEW_PAGES, is_unrelated, url_pattern
from swarm.system.text.counts import number_of

LOGIN_REJECTED: Final = "did not complete the login"
#: Each item may link to several members-only actions, such as "edit", "report" and "add to wish list".
MAX_BLOCKED_PER_ROW: Final = 4
#: If this fraction of a URL pattern's pages have a property, the whole pattern is assumed to have it.
USUAL_SHARE: Final = 0.9
#: The fraction of pages that are blocked after a login expires. It is below 1 because requests finish out of order.
EXPIRED_SHARE: Final = 0.6
#: A crawl that keeps less than this share of its pages with rows is bad if pages were newly blocked.
SHRUNK_SHARE: Final = 0.8
#: A crawl that keeps at most this share is bad whatever the cause, such as a maintenance page without links.
COLLAPSED_SHARE: Final = 0.1
#: A page number or a cursor.
_PAGE_MARKER: Final = re.compile(r"[\d?]")


@attrs.frozen(kw_only=True)
class Page:
    """The outcome of one URL.

    Args:
        rows: the number of rows that it yields in this run.
        obstacle: the reason why the page was not served, such as "returns HTTP 401". Empty if it was.
        needs_login: the obstacle is certainly a request to log in.
        is_removed: the response was 404 or 410, or the page moved to a new URL.
    """

    url: str
    depth: int = 0
    rows: int = 0
    obstacle: str = ""
    needs_login: bool = False
    is_removed: bool = False
    is_failed: bool = False
    is_duplicate: bool = False


@attrs.frozen(kw_only=True)
class Run:
    """A finished job.

    Args:
        pages: all its pages or a sample, in the order in which they were queued.
        scale: the number of pages that each sampled page stands for.
        extraction: compares equal between runs with the same selectors.
        rules: compares equal between crawls that follow the same links; None for a URL list.
        has_credentials: its requests had cookies or headers that may be a login.
    """

    pages: Sequence[Page] = ()
    scale: float = 1.0
    extraction: object = None
    rules: object = None
    has_credentials: bool = False


@attrs.frozen
class RunFault:
    """The reason that a run is bad, and the URLs that show it."""

    message: str
    urls: Sequence[str]


def check_access(run: Run, baseline: Run) -> RunFault | None:
    """Reject a run that the site locked out, from the start or part of the way through."""
    if run.has_credentials and not baseline.has_credentials:  # it cannot show which pages a login should open
        baseline = Run()
    known = {page.url for page in _select_by_baseline(run, baseline, lambda page: bool(page.obstacle))}
    pages = [page for page in run.pages if not (page.obstacle and page.url in known)]
    blocked = [page for page in pages if page.obstacle]
    if not blocked:
        return None
    is_expired = run.has_credentials and (
        len(blocked) == len(pages)
        or any(_is_cut_off(series) for series in _group_by_pattern(pages).values())
        or _lost_access_since(run, baseline)
    )
    if not (is_expired or _is_mostly_blocked(pages, len(blocked))):
        return None
    ((obstacle, _),) = Counter(page.obstacle for page in blocked).most_common(1)
    urls = [page.url for page in run.pages if page.obstacle == obstacle]
    cause = "the login may have expired" if run.has_credentials else "the site may need a login or a cookie (--cookie)"
    message = f"for {len(urls)} of {_count_pages(len(run.pages), run)}, the site {obstacle}"
    return RunFault(message if obstacle == LOGIN_REJECTED else f"{message}; {cause}", urls)


def check_rows(run: Run, baseline: Run) -> RunFault | None:
    """Reject a run that lost most of the baseline's rows although the site did not remove their pages."""
    expected = [page for page in _select_by_baseline(run, baseline, _has_rows) if not page.is_removed]
    lost = [page.url for page in expected if not page.rows and (page.obstacle or not page.is_duplicate)]
    if any(map(_has_rows, run.pages)):
        is_bad = run.extraction == baseline.extraction and len(lost) > max(FEW_PAGES, len(expected) / 2)
    else:
        is_bad = len(lost) > (FEW_PAGES if run.rules is None else 0)
    if is_bad:
        return RunFault(f"no rows from {len(lost)} of {_count_pages(len(expected), run)} that had rows before", lost)
    if _has_shrunk(run, baseline, COLLAPSED_SHARE):
        reached = {page.url for page in run.pages if page.rows}
        missed = [page.url for page in baseline.pages if page.rows and page.url not in reached]
        return RunFault(f"pages with rows fell from {_estimate_yield(baseline)} to {_estimate_yield(run)}", missed)
    return None


def _is_mostly_blocked(pages: Sequence[Page], blocked: int) -> bool:
    return blocked > max(FEW_PAGES, len(pages) / 2, MAX_BLOCKED_PER_ROW * sum(page.rows for page in pages))


def _is_cut_off(series: Sequence[Page]) -> bool:
    """Return whether the pages of one URL pattern were served up to some point and blocked from then on."""
    served = [page for page in series if not (page.obstacle or page.is_failed)]
    blocked = [index for index, page in enumerate(series) if page.obstacle]
    if not (served and blocked):
        return False
    # In pagination each page is one link deeper, and a single blocked page hides all the rest.
    depths = {page.depth for page in served}
    is_paged = len(depths) > max(1, len(served) / 2) and _PAGE_MARKER.search(series[blocked[0]].url.split("/", 3)[-1])
    if is_paged and all(series[index].depth > max(depths) for index in blocked):
        return True
    return any(
        blocked_before <= (1 - USUAL_SHARE) * index
        and len(blocked) - blocked_before >= EXPIRED_SHARE * (len(series) - index)
        for blocked_before, index in enumerate(blocked[:-FEW_PAGES])
    )


def _lost_access_since(run: Run, baseline: Run) -> bool:
    """Return whether the run ended at a login where the baseline got rows, or lost many pages behind an obstacle."""
    expected = _select_by_baseline(run, baseline, _has_rows)
    return any(page.needs_login for page in expected[-1:]) or _has_shrunk(run, baseline, SHRUNK_SHARE)


def _has_shrunk(run: Run, baseline: Run, share: float) -> bool:
    if run.rules is None or (run.rules, run.extraction) != (baseline.rules, baseline.extraction):
        return False
    removed = run.scale * sum(page.is_removed for page in _select_by_baseline(run, baseline, _has_rows))
    expected, actual = _estimate_yield(baseline) - removed, _estimate_yield(run)
    return actual <= share * expected and expected - actual > FEW_PAGES * max(run.scale, baseline.scale)


def _select_by_baseline(run: Run, baseline: Run, predicate: Callable[[Page], bool]) -> list[Page]:
    """Return the pages for which a predicate held in the baseline. For a sampled baseline, go by URL pattern too."""
    by_url = {page.url: predicate(page) for page in baseline.pages}
    groups = _group_by_pattern(baseline.pages if baseline.scale > 1 else ())
    patterns = {pattern for pattern, pages in groups.items() if sum(map(predicate, pages)) >= USUAL_SHARE * len(pages)}
    return [page for page in run.pages if by_url.get(page.url, bool(patterns) and _pattern(page.url) in patterns)]


def _group_by_pattern(pages: Iterable[Page]) -> dict[str, list[Page]]:
    groups = defaultdict(list)
    for page in pages:
        groups[_pattern(page.url)].append(page)
    return groups


def _pattern(url: str) -> str:
    """Return the URL pattern, or the URL itself if it has no siblings."""
    pattern = url_pattern(url)
    return url if is_unrelated(pattern) else pattern


def _has_rows(page: Page) -> bool:
    return page.rows > 0


def _estimate_yield(run: Run) -> int:
    return round(run.scale * sum(map(_has_rows, run.pages)))


def _count_pages(count: int, run: Run) -> str:
    return number_of(count, "sampled page" if run.scale > 1 else "page")
