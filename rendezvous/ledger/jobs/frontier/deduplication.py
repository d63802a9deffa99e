"""Deduplication of links and pages within a crawl.

A link is a duplicate if the crawl has already queued, fetched or skipped its URL. A fetched page is a duplicate if
another task registered one of its *names* first. A name is any string that identifies a page or part of its content,
such as its final URL or a content hash. URLs and names are stored as digests that are scoped to the job.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.ops import Follow
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.submit import dedupe_digest
from swarm.model import DISCARDED, TERMINAL, Status

_SEEN: Final = Sql("""
    SELECT dedupes.digest, dedupes.seq, TRUE, NULL FROM json_each(:digests) AS j
    JOIN dedupes ON dedupes.digest = j.value
    UNION ALL
    SELECT crawl_names.digest, crawl_names.seq, FALSE, reason FROM json_each(:digests) AS j
    JOIN crawl_names ON crawl_names.digest = j.value
""")
PUT_NAME: Final = Sql("""
    INSERT INTO crawl_names (digest, job, seq, url, reason, quota) VALUES (:digest, :job, :seq, :url, :reason, :quota)
    ON CONFLICT (digest) DO UPDATE
    SET seq = excluded.seq, url = excluded.url, reason = excluded.reason, quota = excluded.quota
""")
_UNARCHIVED: Final = Sql("SELECT seq FROM json_each(:seqs) AS j JOIN tasks ON tasks.seq = j.value ORDER BY seq")


class SeenEntry(NamedTuple):
    """A digest that the crawl has seen: a task's URL, a name of a fetched page, or a skipped link."""

    digest: str
    seq: int
    is_task: bool
    #: The skip reason, if this is a skipped link.
    skipped: str | None


def key_of(job: str, name: str) -> str:
    """Return the dedupe key of a URL, or of another name of a page, in a crawl. Parameter order is ignored."""
    if "&" in name:
        head, mark, query = name.partition("?")
        name = head + mark + "&".join(sorted(query.split("&"), key=lambda pair: pair.partition("=")[0]))
    return f"job:{job}:url:{name}"


class DuplicateFilter:
    """The URLs and page names that a crawl has seen.

    Args:
        tx: the current transaction.
        task: the task being processed. It becomes the owner of new names.
        skip_counts: the crawl's skipped links per reason, decremented when a page name replaces a skipped link.
    """

    def __init__(self, tx: Transaction, task: TaskRow, skip_counts: Counter[str]) -> None:
        self._tx = tx
        self._task = task
        self._skip_counts = skip_counts

    def digest(self, name: str) -> str:
        """Return the stored form of a URL or page name."""
        return dedupe_digest(self._task.owner, key_of(self._task.job_id, name))

    def look_up(self, digests: Iterable[str]) -> list[SeenEntry]:
        """Return the entries for the digests that the crawl has seen."""
        batch = list(digests)
        return [SeenEntry(*columns) for columns in self._tx.db.rows(_SEEN, digests=batch)] if batch else []

    def filter_links(
        self, urls: Iterable[str], *, reconsider: Callable[[str, str], bool]
    ) -> list[tuple[str, str, str | None]]:
        """Drop duplicate links, and return the digest, URL and previous skip reason of each remaining link.

        A link that was skipped before remains only if ``reconsider(url, reason)`` is true.
        """
        candidates: dict[str, str] = {}
        for url in urls:
            candidates.setdefault(self.digest(url), url)
        reasons = {}
        for entry in self.look_up(candidates):
            if entry.skipped and entry.digest in candidates and reconsider(candidates[entry.digest], entry.skipped):
                reasons[entry.digest] = entry.skipped
            else:
                candidates.pop(entry.digest, None)
        return [(digest, url, reasons.get(digest)) for digest, url in candidates.items()]

    def find_original(self, report: Follow, final_url: str) -> TaskRow | None:
        """Return the task that already fetched this page, or register the page's names.

        A canonical or stripped URL merges a page only with the page at that URL, and only if their outlines match. Two
        pages that merely name the same canonical URL are distinct: many sites name their home page everywhere.
        """
        names = [self.digest(name) for name in report.names]
        lookups, own_names, own_page = list(names), list(names), []
        if report.names and (outline := report.fingerprint.outline):
            url = report.names[0]
            targets = {report.fingerprint.canonical or url, final_url} - {url}
            own_page = [self.digest(f"page {outline} {url}")]
            lookups += map(self.digest, [f"copy {outline} {url}", *(f"page {outline} {target}" for target in targets)])
            own_names += [*own_page, *(self.digest(f"copy {outline} {target}") for target in targets)]
        seen = self.look_up({*lookups, *own_names})
        original = self._first_holder([entry for entry in seen if entry.digest in lookups and not entry.skipped])
        # A duplicate must not own names, or two pages could each be discarded in favour of the other.
        owners = dict.fromkeys(own_page, original.seq) if original else dict.fromkeys(own_names, self._task.seq)
        for entry in seen:
            if not entry.is_task and not entry.skipped:
                owners.pop(entry.digest, None)
        self._skip_counts.subtract(entry.skipped for entry in seen if entry.skipped and entry.digest in owners)
        self._add_names(owners)
        return original

    def register(self, names: Iterable[str]) -> set[str]:
        """Register names for this task, and return the ones that another task registered first."""
        digests = {self.digest(name): name for name in names}
        owners = {entry.digest: entry.seq for entry in self.look_up(digests)}
        self._add_names({digest: self._task.seq for digest in digests if digest not in owners})
        return {digests[digest] for digest, seq in owners.items() if seq != self._task.seq}

    def _first_holder(self, matches: Sequence[SeenEntry]) -> TaskRow | None:
        """Pick the first task that has fetched the page. One that only has its URL may still fail or be redirected."""
        task = self._task
        reported = {entry.seq for entry in matches if not entry.is_task}
        others = list({entry.seq for entry in matches} - {task.seq})
        for other in self._tx.select(_UNARCHIVED, seqs=others) if others else ():
            if other.job != task.job or other.reason in DISCARDED:
                continue
            if other.status is Status.COMPLETED or (other.seq in reported and other.status not in TERMINAL):
                return other
        return None

    def _add_names(self, owners: Mapping[str, int]) -> None:
        if rows := [(digest, self._task.job, seq, None, None, None) for digest, seq in owners.items()]:
            self._tx.db.write_rows(PUT_NAME, rows)
