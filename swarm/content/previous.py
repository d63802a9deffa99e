"""What an earlier crawl stored of a page, and what is new since. The root tells it to the worker that gets the page."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final
from urllib.parse import urlsplit

import msgspec

from swarm.content.manifest import Change, ContentRef, UrlOutcome
from swarm.wire import Answer

__all__ = ["GONE_STATUS", "Earlier"]

#: By these a site says that a page isn't there any more.
GONE_STATUS: Final = frozenset({404, 410})
#: A header of an answer, and how one asks whether it would be the same.
_CONDITIONS: Final[Mapping[str, str]] = {"etag": "If-None-Match", "last-modified": "If-Modified-Since"}


class Earlier(Answer, frozen=True, kw_only=True):
    """One page, as it was.

    Args:
        outcome: what was stored of it; None: the earlier crawl didn't have it.
        is_alike: the same was taken from it, so that its rows can be compared, and taken over.
        is_asked_alike: the site was sent the same headers and cookies: else it can't say by a version of then whether
            it would answer the same now.
        is_here: all that was stored can still be read.
        modified: when the site's sitemap says that it changed last, Unix seconds; 0 where it doesn't.
        begun_at: when the earlier crawl began.
    """

    outcome: UrlOutcome | None = None
    is_alike: bool = True
    is_asked_alike: bool = True
    is_here: bool = True
    modified: int = 0
    begun_at: float = 0.0

    @property
    def is_unmodified(self) -> bool:
        """Whether the sitemap is believed: where the site itself can't be asked without fetching the page."""
        return self._can_be_kept and not self.conditions and 0 < self.modified < self.begun_at

    @property
    def conditions(self) -> dict[str, dict[str, str]]:
        """What to ask the site by whether the page has changed, by its URL; nothing where it must be fetched whole."""
        outcome = self.outcome
        if outcome is None or not self._can_be_kept:
            return {}
        headers = {ask: outcome.headers[said] for said, ask in _CONDITIONS.items() if outcome.headers.get(said)}
        return {outcome.final_url or outcome.url: headers} if headers else {}

    @property
    def _can_be_kept(self) -> bool:
        return self.outcome is not None and self.is_alike and self.is_asked_alike and self.is_here

    def unchanged(self, url: str) -> UrlOutcome:
        """The outcome of a page of which the site says that it is as it was.

        Raises:
            ValueError: there was none.
        """
        if self.outcome is None:
            raise ValueError("an unknown page can't be unchanged")
        kept = tuple({ref.cid for ref in (self.outcome.body, self.outcome.records, self.outcome.links) if ref})
        return msgspec.structs.replace(self.outcome, url=url, change="unchanged", taken_over=kept)

    def gone(self, url: str, status: int) -> UrlOutcome | None:
        """The outcome of a page that isn't there any more, with the rows that it had; None where it never was."""
        if self.outcome is None:
            return None
        records = self._records()
        return UrlOutcome(
            url=url,
            final_url=self.outcome.final_url,
            status=status,
            records=records,
            record_count=self.outcome.record_count if records or not self.outcome.record_count else None,
            change="gone",
            taken_over=(records.cid,) if records else (),
        )

    def is_elsewhere(self, outcome: UrlOutcome) -> bool:
        """Whether the site leads to another page now: shops send who asks for what they don't have to their lists."""
        before = self.outcome
        if before is None or not before.records or not self.is_alike or before.final_url not in (None, before.url):
            return False
        return outcome.final_url != outcome.url and outcome.records != before.records

    def is_renamed(self, outcome: UrlOutcome) -> bool:
        """Return whether a page with rows has started to redirect to another path, apart from a trailing slash."""
        before = self.outcome
        if before is None or before.record_count == 0 or before.final_url not in (None, before.url):
            return False
        return urlsplit(outcome.final_url or outcome.url).path.rstrip("/") != urlsplit(outcome.url).path.rstrip("/")

    def compared(self, outcome: UrlOutcome) -> UrlOutcome:
        """A page that was fetched, with what has changed. One that has lost its rows keeps them as ``gone``."""
        before, records = self.outcome, self._records()
        if before is not None and records and self.is_alike and outcome.record_count == 0:
            return msgspec.structs.replace(
                outcome, records=records, record_count=before.record_count, change="gone", taken_over=(records.cid,)
            )
        return msgspec.structs.replace(outcome, change=self._change(outcome))

    def _records(self) -> ContentRef | None:
        return self.outcome.records if self.outcome is not None and self.is_here else None

    def _change(self, outcome: UrlOutcome) -> Change:
        before = self.outcome
        if before is None or (self.is_alike and outcome.records and not before.records):
            return "new"
        if self.is_alike and outcome.records:
            return "unchanged" if outcome.records == before.records else "changed"
        return "unchanged" if outcome.body == before.body else "changed"
