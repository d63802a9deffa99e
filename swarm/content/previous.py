"""Change detection for incremental crawls. The root sends a page's previous state with its grant."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final
from urllib.parse import urlsplit

import msgspec

from swarm.content.manifest import Change, ContentRef, UrlOutcome
from swarm.wire import Response

#: HTTP statuses of a removed page.
GONE_STATUS: Final = frozenset({404, 410})
#: Validator headers, and the conditional request header for each.
_CONDITIONS: Final[Mapping[str, str]] = {"etag": "If-None-Match", "last-modified": "If-Modified-Since"}


class PreviousPage(Response, frozen=True, kw_only=True):
    """A page's state in the previous crawl.

    Args:
        outcome: The stored outcome, or None if the previous crawl did not have the page.
        is_alike: The same fields were extracted, so rows can be compared and reused.
        is_asked_alike: The same headers and cookies were sent. Otherwise, the old validators do not apply.
        is_here: All stored content is still available.
        is_duplicate: The previous crawl had the page's rows under another URL, so they are not gone with this one.
    """

    outcome: UrlOutcome | None = None
    is_alike: bool = True
    is_asked_alike: bool = True
    is_here: bool = True
    is_duplicate: bool = False

    @property
    def conditions(self) -> dict[str, dict[str, str]]:
        """Conditional request headers by URL. Empty if the page must be fetched in full."""
        outcome = self.outcome
        if outcome is None or not self._is_reusable:
            return {}
        headers = {
            condition: outcome.headers[validator]
            for validator, condition in _CONDITIONS.items()
            if outcome.headers.get(validator)
        }
        return {outcome.final_url or outcome.url: headers} if headers else {}

    @property
    def _is_reusable(self) -> bool:
        return self.outcome is not None and self.is_alike and self.is_asked_alike and self.is_here

    def unchanged(self, url: str) -> UrlOutcome:
        """Return the outcome for a page that the site reports as unchanged.

        Raises:
            ValueError: The previous crawl did not have the page.
        """
        if self.outcome is None:
            raise ValueError("an unknown page can't be unchanged")
        reused = tuple({ref.cid for ref in (self.outcome.body, self.outcome.records, self.outcome.links) if ref})
        return msgspec.structs.replace(self.outcome, url=url, change="unchanged", taken_over=reused)

    def gone(self, url: str, status: int) -> UrlOutcome | None:
        """Return the outcome for a removed page, with its previous rows, or None if it never existed."""
        if self.outcome is None:
            return None
        records = self._records()
        count = 0 if self.is_duplicate else self.outcome.record_count
        return UrlOutcome(
            url=url,
            final_url=self.outcome.final_url,
            status=status,
            records=records,
            record_count=count if records or not count else None,
            change="gone",
            taken_over=(records.cid,) if records else (),
        )

    def redirects_elsewhere(self, outcome: UrlOutcome) -> bool:
        """Return whether the URL now redirects to different content, as a removed product may to its category."""
        previous = self.outcome
        if (
            previous is None
            or not previous.records
            or not self.is_alike
            or previous.final_url not in (None, previous.url)
        ):
            return False
        return outcome.final_url != outcome.url and outcome.records != previous.records

    def is_renamed(self, outcome: UrlOutcome) -> bool:
        """Return whether a page with rows has started to redirect to another path, apart from a trailing slash."""
        previous = self.outcome
        if previous is None or previous.record_count == 0 or previous.final_url not in (None, previous.url):
            return False
        return urlsplit(outcome.final_url or outcome.url).path.rstrip("/") != urlsplit(outcome.url).path.rstrip("/")

    def compared(self, outcome: UrlOutcome) -> UrlOutcome:
        """Set the ``change`` of a fetched page. If it lost all its rows, they are reported as ``gone``."""
        previous, records = self.outcome, self._records()
        if previous is not None and records and self.is_alike and outcome.record_count == 0:
            return msgspec.structs.replace(
                outcome, records=records, record_count=previous.record_count, change="gone", taken_over=(records.cid,)
            )
        return msgspec.structs.replace(outcome, change=self._change(outcome))

    def _records(self) -> ContentRef | None:
        return self.outcome.records if self.outcome is not None and self.is_here and not self.is_duplicate else None

    def _change(self, outcome: UrlOutcome) -> Change:
        previous = self.outcome
        if previous is None or (self.is_alike and outcome.records and not previous.records):
            return "new"
        if self.is_alike and outcome.records:
            return "unchanged" if outcome.records == previous.records else "changed"
        return "unchanged" if outcome.body == previous.body else "changed"
