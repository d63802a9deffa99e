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
    VIEW = "view"
    ACTION = "action"
    SCRIPTED = "scripted"
    LOGOUT = "logout"
    LOGIN = "login_link"
    REWRITTEN = "rewritten"
    INVALID = "invalid_url"
    INCOMPLETE = "incomplete"
    NESTED_SITEMAP = "nested_sitemap"
    ROUTE = "hash_route"
    PAGINATED = "paginated"
    NO_NEXT_PAGE = "no_next_page"
    BAD_NEXT_LINK = "bad_next_link"
    EMPTY_PAGE = "empty_page"
    PAST_LAST_PAGE = "past_last_page"
    REPEATED_PAGE = "repeated_page"
    PAGE_LOOP = "page_loop"
    WRONG_INCREMENT = "wrong_increment"
    ONLY_PAGE = "only_page"
    MISSING_ROWS = "missing_rows"
    STUCK_PAGE = "stuck_page"
    SHARED_PAGE = "shared_page"
    PARTIAL_PAGE = "partial_page"
    RETRIED_PAGE = "retried_page"
    SKIPPED_PAGE = "skipped_page"
    BLANK_PAGE = "blank_page"
    CUT_PAGE = "cut_page"
    UNPRESSED_BUTTON = "unpressed_button"


#: The ways in which a pagination can end without a clear last page. Each is recorded for the page where it ended.
PAGINATION_ENDS: Final[dict[str, str]] = {
    Skip.PAGINATED: "the response says that there are more pages, but no next page was found",
    Skip.NO_NEXT_PAGE: "the selector for the next page found no link or value on the first page",
    Skip.ONLY_PAGE: "the first page has no link or value for a next page, and no other sign of one",
    Skip.BAD_NEXT_LINK: "the link to the next page is not an HTTP URL",
    Skip.EMPTY_PAGE: "the page has no rows, although it was announced or is not an empty list",
    Skip.PAST_LAST_PAGE: "the site rejected the page number, which was taken to be past the last page",
    Skip.REPEATED_PAGE: "the page repeats the rows of an earlier page",
    Skip.STUCK_PAGE: "the site returned an earlier page in place of the next one",
    Skip.PAGE_LOOP: "the link or cursor for the next page leads back to an earlier one",
    Skip.UNPRESSED_BUTTON: "the list has a button that loads more rows",
    Skip.SHARED_PAGE: "the lists of two start URLs have the same next page, so the session probably holds the query",
    Skip.MISSING_ROWS: "the pages ended before the total that the site declares",
}
#: The ends that are recognised as the end of the list.
_NORMAL_ENDS: Final = frozenset({Skip.ONLY_PAGE, Skip.PAST_LAST_PAGE, Skip.REPEATED_PAGE})
#: The ways in which a pagination can lose rows and go on.
PAGINATION_GAPS: Final[dict[str, str]] = {
    Skip.WRONG_INCREMENT: "the --next-param increment is not the page size, so rows may be missing or repeated",
    Skip.PARTIAL_PAGE: "the response reports errors beside its data, so rows or values may be missing",
    Skip.RETRIED_PAGE: "a request was retried although the site keeps the position, so a page may have been skipped",
    Skip.SKIPPED_PAGE: "the next request passed over a page that the site links to",
    Skip.BLANK_PAGE: "a page in the middle of the list has no rows",
    Skip.CUT_PAGE: "the first page is probably cut off, because it lacks the </html> that the second page has",
}
#: Skips that may have lost rows although neither the user nor the site asked for them. These make a crawl incomplete.
HEURISTIC_SKIPS: Final = frozenset(
    {Skip.TRAP, Skip.ACTION, Skip.INCOMPLETE, Skip.NESTED_SITEMAP, Skip.ROUTE}
    | {*PAGINATION_ENDS, *PAGINATION_GAPS} - _NORMAL_ENDS
)
#: Recorded for ``/sitemap.xml``, which is fetched with the start page and has no task. It isn't counted as a skip.
DEFAULT_SITEMAP: Final = "default_sitemap"
#: Reported by workers in ``Found.problems``. No change of rules makes these links followable.
PROBLEMS: Final = frozenset(
    {Skip.INVALID, Skip.INCOMPLETE, Skip.ROUTE, DEFAULT_SITEMAP, *PAGINATION_ENDS, *PAGINATION_GAPS}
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
    Skip.VIEW: "similar feeds or sorted and filtered views had no new rows",
    Skip.ACTION: "might change data or end your session",
    Skip.SCRIPTED: "used only by a script or a timer, so it might change data or end your session",
    Skip.LOGOUT: "would log you out",
    Skip.LOGIN: "the same login page with another return address",
    Skip.REWRITTEN: "replaced by the URL without session and tracking parameters",
    Skip.INVALID: "not a valid URL",
    Skip.NESTED_SITEMAP: "a sitemap that is nested too deeply in sitemap indexes",
    Skip.INCOMPLETE: "read only in part, because it is truncated or malformed, or has over 50,000 links",
    Skip.ROUTE: "a #/ route, which only a browser can open",
    **PAGINATION_GAPS,
    **PAGINATION_ENDS,
}
#: Options and commands are in backticks, for ``build_remedy``.
_OVERRIDES: Final[dict[str, str]] = {
    Skip.SCOPE: "a wider `--scope`, or another start URL",
    Skip.DEPTH: "a higher `--depth`",
    Skip.MAX_PAGES: "a higher `--max-pages`",
    Skip.BUDGET: "a higher `--budget` or a lower `--reward`",
    Skip.NESTED_SITEMAP: "that sitemap as a start URL",
    Skip.NOFOLLOW: "`--follow-nofollow`",
    Skip.MEDIA: "`--disable-guard file-types`",
    Skip.FILE_TYPE: "`--disable-guard file-types`",
    Skip.TRAP: "`--disable-guard traps`",
    Skip.VIEW: "`--disable-guard traps`",
    Skip.LOGIN: "`--disable-guard traps`",
    Skip.ACTION: "`--disable-guard actions`",
    Skip.SCRIPTED: "`--disable-guard actions`",
    Skip.LOGOUT: "`--disable-guard logout --disable-guard actions`",
    Skip.REWRITTEN: "`--disable-guard parameters`",
    Skip.ROUTE: "`--render auto`",
    Skip.PAGINATED: "`--next` with a selector that finds the next URL on every page, or `--next-param`",
    Skip.NO_NEXT_PAGE: "a selector that matches in `swarm try`",
    Skip.BAD_NEXT_LINK: "`--next-param` for a cursor or a form (see docs/recipes.md), or `--click` for a button",
    Skip.EMPTY_PAGE: "a lower `--rate`, or selectors that also match on that page",
    Skip.STUCK_PAGE: "the parameter or link that the site's own Next button uses",
    Skip.PAGE_LOOP: "a selector that matches only the Next link or cursor",
    Skip.UNPRESSED_BUTTON: "`--render auto` and `--click` with the selector that `swarm try` suggests",
    Skip.SHARED_PAGE: "a separate crawl for each start URL",
    Skip.MISSING_ROWS: (
        "narrower queries, the API's cursor or a fixed order such as by ID; if the total is wrong, `--ignore-total`"
    ),
    Skip.WRONG_INCREMENT: "the step between the offsets of the site's own pages, not counting pinned rows",
    Skip.PARTIAL_PAGE: "a query without the fields that fail, or a lower `--rate`",
    Skip.RETRIED_PAGE: "a new crawl",
    Skip.SKIPPED_PAGE: "`--next` with a selector that matches only the Next link, or +1 as a page number's increment",
    Skip.BLANK_PAGE: "a lower `--rate`, or selectors that also match on that page",
    Skip.CUT_PAGE: "a new crawl",
}


def explain(reason: str, rules: CrawlRules) -> tuple[str, str | None]:
    """Return the description of a reason, and the option that overrides it, if any."""
    description, override = explain_with_markup(reason, rules)
    return description, override and override.replace("`", "")


def explain_with_markup(reason: str, rules: CrawlRules) -> tuple[str, str | None]:
    if reason != Skip.EXCLUDED:
        return DESCRIPTIONS.get(reason, reason), _OVERRIDES.get(reason)
    if not rules.include:
        return "excluded by --exclude", None
    description = DESCRIPTIONS[reason] if rules.exclude else "excluded by --include"
    return description, "`--extract-from` instead of `--include`"
