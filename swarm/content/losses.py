"""What a task had to drop or could not check, although its page succeeded.

Code that gives up on something because of a limit or an error adds it to the task's ``LossLog``. The counts are stored
in the page's outcome, and each code becomes a finding of the job's report.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from enum import StrEnum
from typing import Final


class LossCode(StrEnum):
    """A kind of loss. The values are stored, and are the codes of their findings."""

    #: A cookie exceeded a limit of the jar.
    DROPPED_COOKIE = "dropped_cookies"
    #: A link that the crawl found stored its setting in a cookie, which was discarded.
    IGNORED_SETTING = "ignored_settings"
    #: Such a cookie was saved. Only results from before 0.8.0 have this.
    SWITCHED_VERSION = "switched_version"
    #: The session was valid, but the site served the version of a page that guests see.
    GUEST_PAGE = "guest_pages"
    #: A page lacks the evidence of the login, and the session may have ended before it was fetched.
    UNCHECKED_SESSION = "unchecked_session"
    #: An earlier page was accepted, and its response later proved to be a notice.
    ACCEPTED_NOTICE = "accepted_notices"
    #: A notice that does not report a failure, or follows a short page, was taken for the end of a list.
    ASSUMED_END = "assumed_end"
    #: A failure follows a full page. It is either the end of the list or a limit on paging.
    UNCONFIRMED_END = "unconfirmed_end"
    #: A list ended before a round total, which was taken for an estimate.
    ESTIMATED_TOTAL = "estimated_total"
    #: A list ended with a full page, before the number that is printed above its rows.
    CAPPED_LIST = "capped_list"
    #: The selector of the next link had several matches or a hidden one, and the link may lead to another list.
    AMBIGUOUS_NEXT = "ambiguous_next"
    #: robots.txt names a sitemap whose URL is invalid.
    INVALID_SITEMAP = "invalid_sitemaps"
    #: A cookie is larger than browsers accept.
    OVERSIZED_COOKIE = "oversized_cookies"
    #: The page's robots.txt exceeds the size limit, so its last rules were ignored.
    TRUNCATED_ROBOTS = "truncated_robots"
    #: A page has more links that cannot be followed than it can list.
    UNLISTED_LINK = "unlisted_links"
    #: A gzip file or an XML document could not be read to its end.
    TRUNCATED_DOCUMENT = "truncated_documents"
    #: The fields read JSON-LD that could not be parsed.
    UNREADABLE_JSONLD = "unreadable_jsonld"
    #: A ``json:`` filter read text that ends inside an object or array.
    CUT_JSON = "cut_json"
    #: An element lacks the parts that the row selector requires with ``:has()``.
    EXCLUDED_ELEMENT = "excluded_elements"


#: The losses that depend on the fields, and that therefore change when a stored page is parsed again.
FIELD_LOSSES: Final = frozenset(
    {LossCode.TRUNCATED_DOCUMENT, LossCode.UNREADABLE_JSONLD, LossCode.CUT_JSON, LossCode.EXCLUDED_ELEMENT}
)


class LossLog:
    """The losses of the page that a task is processing."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()

    def add(self, code: LossCode, count: int = 1) -> None:
        if count:
            self._counts[code.value] += count

    def update(self, counts: Mapping[str, int]) -> None:
        """Add the counts that were taken from another log."""
        if counts:
            self._counts.update(counts)

    def take(self) -> dict[str, int]:
        """Return the counts by code, and reset them."""
        counts = dict(self._counts)
        self._counts.clear()
        return counts
