"""Request quotas for suspicious URL patterns.

A suspicious link is queued while its quota lasts, and held afterwards. A *hit* is evidence that the pattern is useful:
it renews the quota and releases the held links. A pattern is therefore abandoned only after a whole quota of its pages
was fetched without a hit.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from enum import Enum
from typing import Final, NamedTuple

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.submit import dedupe_digest
from swarm.apps.crawler.links.skips import Skip
from swarm.wire import CrawlGuard

_LOAD: Final = Sql("""
    SELECT pattern, known, coalesce(hits, 0) FROM json_each(:keys) AS j CROSS JOIN crawl_patterns
    WHERE job = :job AND pattern = j.value
""")
_SAVE: Final = Sql("""
    INSERT INTO crawl_patterns (job, pattern, known, hits) VALUES (:job, :pattern, :known, :hits)
    ON CONFLICT (job, pattern) DO UPDATE SET known = excluded.known, hits = excluded.hits
""")


class Terms(NamedTuple):
    """The size and meaning of one kind of quota."""

    guard: CrawlGuard
    reason: Skip
    requests: int
    #: Each hit enlarges the quota by this much. Infinity removes the limit permanently.
    growth: float
    #: If true, queueing a link uses the quota. Otherwise only a useless response does.
    is_prepaid: bool = True


class Quota(Enum):
    """The kinds of suspicious link. The names are stored."""

    #: Onward links of a page that only repeats earlier pages: an empty calendar, or "Page 57: nothing found".
    ECHO = Terms("traps", Skip.TRAP, 25, 1)
    #: Onward links of a series of pages that differ but lead to no rows. Weak evidence, so the quota is large.
    CHAIN = Terms("traps", Skip.TRAP, 500, 1, is_prepaid=False)
    #: New combinations of known query values: a list sorted and filtered in one more way.
    VIEW = Terms("traps", Skip.VIEW, 30, 1)
    #: Feeds, of which blogs have one per post.
    FEED = Terms("traps", Skip.VIEW, 20, 1)
    #: Extensions such as ``.png``, which wikis and repository browsers also use for pages.
    MEDIA = Terms("file-types", Skip.MEDIA, 2, math.inf)
    #: Extensions such as ``.csv``.
    EXPORT = Terms("file-types", Skip.FILE_TYPE, 20, math.inf)
    #: Any other pattern that has returned nothing but files.
    DOWNLOAD = Terms("file-types", Skip.FILE_TYPE, 30, math.inf, is_prepaid=False)
    #: Links with session or tracking parameters, fetched as written to check that these don't select the content.
    ORIGINAL = Terms("parameters", Skip.REWRITTEN, 3, math.inf)

    def key(self, pattern: str) -> str:
        """Return the stored name of this quota for a pattern."""
        return f"{self.name}:{shorten(pattern)}"


_TERMS: Final = {quota.name: quota.value for quota in Quota}


def shorten(text: str) -> str:
    """Hash a text to 60 bits, enough to be unique within a crawl."""
    return dedupe_digest("", text)[:10]


def terms_of(key: str) -> Terms:
    """Return the terms of a quota by its stored name."""
    return _TERMS[key.partition(":")[0]]


def kind_of(key: str) -> Quota:
    """Return the kind of a quota by its stored name."""
    return Quota[key.partition(":")[0]]


class QuotaStore:
    """The quota usage of one crawl, cached for one batch."""

    def __init__(self, tx: Transaction, job: int) -> None:
        self._tx = tx
        self._job = job
        #: Requests since the last hit, and hits.
        self._usage: dict[str, tuple[int, int]] = {}
        self._changed: set[str] = set()

    def load(self, keys: Iterable[str]) -> None:
        """Load quotas in one query. A quota must be loaded before it is passed to the other methods."""
        if missing := list({key for key in keys if key not in self._usage}):
            self._usage |= dict.fromkeys(missing, (0, 0))
            self._usage |= {
                key: (used, hits) for key, used, hits in self._tx.db.rows(_LOAD, keys=missing, job=self._job)
            }

    def remaining(self, key: str) -> float:
        """Return the number of requests left."""
        terms, (used, hits) = terms_of(key), self._usage[key]
        return terms.requests + (terms.growth * hits if hits else 0) - used

    def is_unproven(self, key: str) -> bool:
        """Check whether a pattern has had no hit yet."""
        return not self._usage[key][1]

    def use(self, key: str) -> None:
        """Count one request."""
        used, hits = self._usage[key]
        self._set(key, used + 1, hits)

    def renew(self, key: str) -> None:
        """Count one hit."""
        self._set(key, 0, self._usage[key][1] + 1)

    def _set(self, key: str, used: int, hits: int) -> None:
        if self.remaining(key) < math.inf:
            self._usage[key] = used, hits
            self._changed.add(key)

    def save(self) -> None:
        """Write the changes."""
        if self._changed:
            self._tx.db.write_rows(_SAVE, [(self._job, key, *self._usage[key]) for key in sorted(self._changed)])
