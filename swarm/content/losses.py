"""What a task had to drop or could not check, although its page succeeded.

Code that gives up on something because of a limit or an error adds it to the task's ``LossLog``. The counts are stored
in the page's outcome, and each code becomes a finding of the job's report.
"""

from __future__ import annotations

from collections import Counter
from enum import StrEnum

__all__: list[str] = []


class LossCode(StrEnum):
    """A kind of loss. The values are stored, and are the codes of their findings."""

    #: A cookie exceeded a limit of the jar.
    DROPPED_COOKIE = "dropped_cookies"
    #: The session was valid, but the site served the version of a page that guests see.
    GUEST_PAGE = "guest_pages"
    #: A page lacks the evidence of the login, and the session may have ended before it was fetched.
    UNCHECKED_SESSION = "unchecked_session"
    #: robots.txt names a sitemap whose URL is invalid.
    INVALID_SITEMAP = "invalid_sitemaps"


class LossLog:
    """The losses of the page that a task is processing."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()

    def add(self, code: LossCode, count: int = 1) -> None:
        if count:
            self._counts[code.value] += count

    def take(self) -> dict[str, int]:
        """Return the counts by code, and reset them."""
        counts = dict(self._counts)
        self._counts.clear()
        return counts
