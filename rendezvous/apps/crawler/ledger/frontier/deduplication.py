"""Deduplication of links and pages within a crawl.

A link is a duplicate if the crawl has already queued, fetched or skipped its URL. A fetched page is a duplicate if
another task registered one of its *names* first. A name is any string that identifies a page or part of its content,
such as its final URL or a content hash. URLs and names are stored as digests that are scoped to the job.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from itertools import starmap
from typing import Any, Final, NamedTuple

import msgspec

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.submit import dedupe_digest
from swarm.model import DISCARDED, TERMINAL, Status
from swarm.system.net.urls import sort_parameters

_SEEN: Final = Sql("""
    SELECT dedupes.digest, dedupes.seq, TRUE, NULL FROM json_each(:digests) AS j
    JOIN dedupes ON dedupes.digest = j.value
    UNION ALL
    SELECT crawl_names.digest, crawl_names.seq, FALSE, reason FROM json_each(:digests) AS j
    JOIN crawl_names ON crawl_names.digest = j.value
""")
_PUT_NAME: Final = Sql("""
    INSERT INTO crawl_names (digest, job, seq, url, reason, quota) VALUES (:digest, :job, :seq, :url, :reason, :quota)
    ON CONFLICT (digest) DO UPDATE
    SET seq = excluded.seq, url = excluded.url, reason = excluded.reason, quota = excluded.quota
""")
_DELETE_NAME: Final = Sql("DELETE FROM crawl_names WHERE digest = :digest")


class SeenEntry(msgspec.Struct, frozen=True, gc=False):
    """A digest that the crawl has seen: a task's URL, a name of a fetched page, or a skipped link."""

    digest: str
    #: The number of the task, or 0 if it was queued in this batch.
    seq: int
    is_task: bool
    #: The skip reason, if this is a skipped link.
    skipped: str | None


def key_of(job: str, name: str) -> str:
    """Return the dedupe key of a URL, or of another name of a page, in a crawl. Parameter order is ignored."""
    return f"job:{job}:url:{sort_parameters(name)}"


class Digests(dict[str, str]):
    """The stored forms of one crawl's URLs and page names, each computed on first use."""

    def __init__(self, owner: str, job: str) -> None:
        self._owner = owner
        self._job = job

    def __missing__(self, name: str) -> str:
        digest = self[name] = dedupe_digest(self._owner, key_of(self._job, name))
        return digest


class Identity(NamedTuple):
    """The digests that identify a fetched page."""

    #: The page is a duplicate if another task holds one of these.
    lookups: list[str]
    #: Registered for the page's own task, unless it is a duplicate.
    names: list[str]
    #: Registered for the original's task, if it is a duplicate.
    aliases: list[str]


class NameStore:
    """The seen digests that a batch has read or changed. Lookups include changes that are not saved yet."""

    def __init__(self, tx: Transaction) -> None:
        self._tx = tx
        self._loaded: set[str] = set()
        self._tasks: dict[str, SeenEntry] = {}
        self._names: dict[str, SeenEntry | None] = {}
        #: The parameters of ``_PUT_NAME``, or None to delete the row.
        self._unsaved: dict[str, tuple[Any, ...] | None] = {}

    def load(self, digests: Iterable[str]) -> None:
        """Read the digests that have not been read yet, in one query."""
        if missing := set(digests) - self._loaded:
            self._loaded |= missing
            for entry in starmap(SeenEntry, self._tx.db.rows(_SEEN, digests=list(missing))):
                (self._tasks if entry.is_task else self._names).setdefault(entry.digest, entry)

    def look_up(self, digests: Iterable[str]) -> list[SeenEntry]:
        """Return the entries for the digests that have been seen, tasks first."""
        wanted = list(digests)
        if not self._loaded.issuperset(wanted):
            self.load(wanted)
        return [entry for entries in (self._tasks, self._names) for entry in map(entries.get, wanted) if entry]

    def load_tasks(self, entries: Iterable[SeenEntry]) -> list[TaskRow]:
        """Return the entries' tasks, oldest first, except those that are archived or were queued in this batch."""
        return self._tx.tasks(sorted({entry.seq for entry in entries if entry.seq and not entry.skipped}))

    def put(
        self, digest: str, task: TaskRow, url: str | None = None, reason: str | None = None, quota: str | None = None
    ) -> None:
        """Store a name of a task's page, or a link on that page and the reason why it was skipped."""
        self._names[digest] = SeenEntry(digest, task.seq, is_task=False, skipped=reason)
        self._unsaved[digest] = (digest, task.job, task.seq, url, reason, quota)

    def mark_queued(self, digest: str, *, was_skipped: bool) -> None:
        """Record that a link is becoming a task. Submitting the task stores its digest."""
        self._tasks[digest] = SeenEntry(digest, 0, is_task=True, skipped=None)
        if was_skipped:
            self._names[digest] = self._unsaved[digest] = None

    def save(self) -> None:
        """Write the changes."""
        self._tx.db.write(_DELETE_NAME, [{"digest": digest} for digest, row in self._unsaved.items() if row is None])
        self._tx.db.write_rows(_PUT_NAME, [row for row in self._unsaved.values() if row])
        self._unsaved.clear()


class DuplicateFilter:
    """Duplicate detection for one task.

    Args:
        names: the seen digests.
        digests: the digests of the task's crawl.
        task: the task being processed. It becomes the owner of new names.
        skip_counts: the crawl's skipped links per reason, decremented when a page name replaces a skipped link.
    """

    def __init__(self, names: NameStore, digests: Digests, task: TaskRow, skip_counts: Counter[str]) -> None:
        self._names = names
        self._digests = digests
        self._task = task
        self._skip_counts = skip_counts

    def filter_links(self, digests: Iterable[str], *, reconsider: Callable[[str, str], bool]) -> dict[str, str | None]:
        """Drop duplicate links, and return the previous skip reason of each remaining digest.

        A link that was skipped before remains only if ``reconsider(digest, reason)`` is true.
        """
        reasons: dict[str, str | None] = dict.fromkeys(digests)
        for entry in self._names.look_up(reasons):
            if entry.skipped and entry.digest in reasons and reconsider(entry.digest, entry.skipped):
                reasons[entry.digest] = entry.skipped
            else:
                reasons.pop(entry.digest, None)
        return reasons

    def find_original(self, identity: Identity) -> TaskRow | None:
        """Return the task that already fetched this page, or register the page's names."""
        original = self._find_first_holder(identity.lookups)
        # A duplicate must not own names, or two pages could each be discarded in favour of the other.
        new = dict.fromkeys(identity.aliases if original else identity.names)
        for entry in self._names.look_up(new):
            if entry.skipped:
                self._skip_counts[entry.skipped] -= 1
            elif not entry.is_task:
                del new[entry.digest]
        for digest in new:
            self._names.put(digest, original or self._task)
        return original

    def register(self, names: Iterable[str]) -> set[str]:
        """Register names for this task, and return the ones that another task registered first."""
        digests = {self._digests[name]: name for name in names}
        if not digests:
            return set()
        owners = {entry.digest: entry.seq for entry in self._names.look_up(digests)}
        for digest in digests.keys() - owners.keys():
            self._names.put(digest, self._task)
        return {digests[digest] for digest, seq in owners.items() if seq != self._task.seq}

    def _find_first_holder(self, digests: Iterable[str]) -> TaskRow | None:
        """Pick the first task that has fetched the page. One that only has its URL may still fail or be redirected."""
        matches = [entry for entry in self._names.look_up(digests) if entry.seq != self._task.seq and not entry.skipped]
        if not matches:
            return None
        reported = {entry.seq for entry in matches if not entry.is_task}
        for other in self._names.load_tasks(matches):
            if other.job != self._task.job or other.reason in DISCARDED:
                continue
            if other.status is Status.COMPLETED or (other.seq in reported and other.status not in TERMINAL):
                return other
        return None
