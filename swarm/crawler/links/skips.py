"""Reasons for not following a link, as shown by the crawl summary, ``swarm why`` and the dashboard."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from swarm.wire import CrawlRules


class Skip(StrEnum):
    """A reason for not following a link. The values are stored and transmitted."""

    SCOPE = "scope"
    EXCLUDED = "excluded"
    DEPTH = "depth"
    MAX_PAGES = "max_pages"
    BUDGET = "budget"
    NOFOLLOW = "nofollow"
    MEDIA = "no_page"
    FILE_TYPE = "file_type"
    TRAP = "trap"
    ACTION = "action"
    LOGOUT = "logout"
    REWRITTEN = "rewritten"
    INVALID = "invalid_url"
    INCOMPLETE = "incomplete"
    ROUTE = "hash_route"
    PAGINATED = "paginated"
    NO_NEXT_PAGE = "no_next_page"
    BAD_NEXT_LINK = "bad_next_link"
    EMPTY_PAGE = "empty_page"
    PAST_LAST_PAGE = "past_last_page"
    REPEATED_PAGE = "repeated_page"
    PAGE_LOOP = "page_loop"
    WRONG_INCREMENT = "wrong_increment"


#: The ways in which a pagination can end without a clear last page. Each is recorded for the page where it ended.
PAGINATION_ENDS: Final[dict[str, str]] = {
    Skip.PAGINATED: "the response says that there are more pages, but no next page was found",
    Skip.NO_NEXT_PAGE: "the selector for the next page found no link or value on the first page",
    Skip.BAD_NEXT_LINK: "the link to the next page is not an HTTP URL",
    Skip.EMPTY_PAGE: "the page has no rows, although the previous page announced it",
    Skip.PAST_LAST_PAGE: "the site rejected the page number, which was taken to be past the last page",
    Skip.REPEATED_PAGE: "the page repeats the rows of an earlier page",
    Skip.PAGE_LOOP: "the next page has already been requested",
}
#: Skips that may have lost rows although neither the user nor the site asked for them. These make a crawl incomplete.
HEURISTIC_SKIPS: Final = frozenset(
    {Skip.FILE_TYPE, Skip.TRAP, Skip.ACTION, Skip.INCOMPLETE, Skip.ROUTE}
    | {Skip.PAGINATED, Skip.WRONG_INCREMENT, Skip.NO_NEXT_PAGE, Skip.BAD_NEXT_LINK, Skip.EMPTY_PAGE}
)
#: Recorded for ``/sitemap.xml``, which is fetched with the start page and has no task. It isn't counted as a skip.
DEFAULT_SITEMAP: Final = "default_sitemap"
#: Reported by workers in ``Found.problems``. No change of rules makes these links followable.
PROBLEMS: Final = frozenset(
    {Skip.INVALID, Skip.INCOMPLETE, Skip.ROUTE, Skip.WRONG_INCREMENT, DEFAULT_SITEMAP, *PAGINATION_ENDS}
)

DESCRIPTIONS: Final[dict[str, str]] = {
    Skip.SCOPE: "outside the crawl's scope",
    Skip.EXCLUDED: "excluded by --include or --exclude",
    Skip.DEPTH: "deeper than the depth limit",
    Skip.MAX_PAGES: "over the page limit",
    Skip.BUDGET: "over the job's budget or your allowance",
    Skip.NOFOLLOW: "marked nofollow",
    Skip.MEDIA: "image, archive or other binary file, judging by the extension",
    Skip.FILE_TYPE: "similar URLs returned files, not pages",
    Skip.TRAP: "similar URLs led to no new rows",
    Skip.ACTION: "might change data or end your session",
    Skip.LOGOUT: "would log you out",
    Skip.REWRITTEN: "replaced by the URL without session and tracking parameters",
    Skip.INVALID: "not a valid URL",
    Skip.INCOMPLETE: "read only in part, because it is truncated or has over 50,000 links",
    Skip.ROUTE: "a #/ route, which only a browser can open",
    Skip.WRONG_INCREMENT: "the --next-param increment is not the page size, so rows may be missing or repeated",
    **PAGINATION_ENDS,
}
_OVERRIDES: Final[dict[str, str]] = {
    Skip.SCOPE: "a wider --scope, or another start URL",
    Skip.DEPTH: "a higher --depth",
    Skip.MAX_PAGES: "a higher --max-pages",
    Skip.BUDGET: "a higher --budget or a lower --reward",
    Skip.NOFOLLOW: "--follow-nofollow",
    Skip.MEDIA: "--disable-guard file-types",
    Skip.FILE_TYPE: "--disable-guard file-types",
    Skip.TRAP: "--disable-guard traps",
    Skip.ACTION: "--disable-guard actions",
    Skip.LOGOUT: "--disable-guard logout --disable-guard actions",
    Skip.REWRITTEN: "--disable-guard parameters",
    Skip.ROUTE: "--render auto",
    Skip.PAGINATED: "--next with the path of the next URL, or --next-param with a parameter that the API supports",
}


def explain(reason: str, rules: CrawlRules) -> tuple[str, str | None]:
    """Return the description of a reason, and the option that overrides it, if any."""
    if reason != Skip.EXCLUDED:
        return DESCRIPTIONS.get(reason, reason), _OVERRIDES.get(reason)
    if not rules.include:
        return "excluded by --exclude", None
    return DESCRIPTIONS[reason] if rules.exclude else "excluded by --include", "--extract-from instead of --include"
