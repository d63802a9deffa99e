"""What the fields of jobs gave, kept for their next runs, and the warnings that a field has dropped.

``rendezvous.alerts.fields`` counts; here it is only written down, so that a restart forgets nothing. A warning lasts
until somebody repaired the rows, or accepted that the site is like that now.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Sequence
from typing import Any, Final, Literal

import attrs
import msgspec
import orjson

from rendezvous.ledger.db.reading import Reader
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation, Value
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.submit import dedupe_digest, jobs_by_id
from rendezvous.policy.field_counts import FieldCount, FieldCounts
from rendezvous.policy.fields import EMPTY, TYPES
from swarm.model import Cid, JobId, Refusal, RefusalCode, TaskId
from swarm.wire import RUN_WARNINGS, CrawlRules, FieldSeen, FieldsView, FieldView, FieldWarning, decode

__all__ = [
    "DonePage",
    "EndWarnings",
    "FieldReader",
    "FieldRun",
    "KeepFields",
    "KeptFields",
    "KeptWarning",
    "end_warnings",
    "keep",
    "packed",
]

#: The counter of how far the history was looked through for results.
LOOKED_TO: Final = "fields"
#: How a warning ended: what the field gives now is what it is to be compared with next time.
ACCEPTED: Final = "accepted"
#: Runs of one crawl whose fields are kept.
RUNS: Final = 20
#: After so long nobody needs to be told of a warning any more, seconds.
WARNED_FOR_S: Final = 604_800.0

KEEP_FIELDS: Final = Sql("""
    INSERT INTO job_fields (job, run, counts) VALUES (:job, :run, :counts)
    ON CONFLICT (job) DO UPDATE SET run = excluded.run, counts = excluded.counts
""")
FORGET_RUNS: Final = Sql("""
    DELETE FROM job_fields WHERE run = :run AND job < (
        SELECT job FROM job_fields WHERE run = :run ORDER BY job DESC LIMIT 1 OFFSET :runs)
""")
WARN: Final = Sql("""
    INSERT INTO field_warnings (job, field, since, warning) VALUES (:job, :field, :since, :warning)
    ON CONFLICT (job, field) DO NOTHING
""")
END_WARNING: Final = Sql("""
    UPDATE field_warnings SET ended = :how WHERE job = :job AND field = :field AND ended IS NULL
""")
ACCEPT_ALL: Final = Sql("UPDATE field_warnings SET ended = 'accepted' WHERE job = :job")


class KeptFields(Value, frozen=True, kw_only=True):
    """What the fields of a job (its number) gave by now."""

    job: int
    #: The same for all runs of one crawl.
    run: str
    #: ``rendezvous.policy.field_counts.FieldCounts``, packed.
    counts: bytes


class KeptWarning(Value, frozen=True, kw_only=True):
    """A field of a job (its number) that has dropped; ``warning`` is a ``swarm.wire.FieldWarning`` as JSON."""

    job: int
    field: str
    warning: str


class KeepFields(Operation[None], frozen=True, kw_only=True):
    """Write down what was looked at, and how far. Answer: None."""

    #: The event that the look before ended at, and that this one did.
    after: int
    through: int
    fields: tuple[KeptFields, ...] = ()
    warnings: tuple[KeptWarning, ...] = ()


class EndWarnings(Operation[int | Refusal], frozen=True, kw_only=True):
    """End warnings of a job. Answer: how many there were; or ``Refusal``."""

    owner: str | None
    job: JobId
    fields: tuple[str, ...]
    how: Literal["repaired", "accepted"]


def keep(tx: Transaction, op: KeepFields) -> None:
    """Write down what was looked at; nothing where another root did so meanwhile."""
    if tx.counter(LOOKED_TO) != op.after:
        return
    if op.through > op.after:
        tx.next(LOOKED_TO, op.through - op.after)
    tx.db.write(KEEP_FIELDS, [{"job": one.job, "run": one.run, "counts": one.counts} for one in op.fields])
    tx.db.write(FORGET_RUNS, [{"run": one.run, "runs": RUNS} for one in op.fields])
    tx.db.write(
        WARN,
        [{"job": one.job, "field": one.field, "since": tx.now, "warning": one.warning} for one in op.warnings],
    )


def end_warnings(tx: Transaction, op: EndWarnings) -> int | Refusal:
    """End warnings as repaired or accepted. A bad run can only be accepted, which accepts its fields too."""
    job = jobs_by_id(tx, [op.job]).get(op.job)
    if job is None or op.owner not in (None, job.owner):
        return Refusal(RefusalCode.NOT_FOUND, f"there is no job {op.job[:40]} of yours")
    fields = [field for field in dict.fromkeys(op.fields) if op.how == ACCEPTED or field not in RUN_WARNINGS]
    ended = [field for field in fields if tx.db.run(END_WARNING, how=op.how, job=job.n, field=field)]
    if any(field in RUN_WARNINGS for field in ended):
        tx.db.run(ACCEPT_ALL, job=job.n)
    return len(ended)


# ── reading ───────────────────────────────────────────────────────────────────────────────────────────────────────


def packed(counts: FieldCounts) -> bytes:
    """Counts as the ledger keeps them: mostly one letter after the same, which packs well."""
    return zlib.compress(msgspec.json.encode(counts), 1)


def _unpacked(counts: bytes) -> FieldCounts:
    return msgspec.json.decode(zlib.decompress(counts), type=FieldCounts) if counts else FieldCounts()


@attrs.frozen(kw_only=True)
class DonePage:
    """A task that fields were asked of, and that was done, or failed since its page has none that is required.

    Args:
        task: its number.
        job: its job's.
        url: its first address.
        spec: what was asked.
        result: its manifest; None where it failed.
        detail: why it did.
    """

    task: int
    job: int
    url: str
    spec: dict[str, Any]
    result: Cid | None
    detail: str


@attrs.frozen(kw_only=True)
class FieldRun:
    """A job, as one run of a crawl or list that may be run again.

    Args:
        n: its number.
        id: its id.
        run: the same for all runs.
        counts: what its fields gave by now.
        pauses: whether a warning pauses it.
        is_crawl: its pages lead to others.
        is_called_off: nobody wants more of its tasks.
        warned: the fields that there was a warning of, whether it lasts or not.
    """

    n: int
    id: JobId
    run: str
    counts: FieldCounts
    pauses: bool
    is_crawl: bool
    is_called_off: bool
    warned: frozenset[str]


class FieldReader(Reader):
    """The fields of jobs."""

    def checked_to(self) -> int:
        """The last event whose result was looked at; 0 before the first."""
        row = self._database.row("SELECT value FROM counters WHERE name = :name", name=LOOKED_TO)
        return 0 if row is None else int(row.value)

    def last_done(self, after: int) -> int:
        """The last event by which a task was done (``DonePage``), if it came after this one; else 0."""
        sql = """
            SELECT max(id) AS event FROM events WHERE id > :after
                AND (move = 'completed' OR move = 'failed' AND events.reason = 'selector_missing')
        """
        return self._database.row(sql, after=after).event or 0

    def done_after(self, after: int, up_to: int, most: int) -> list[tuple[int, int, int]]:
        """What was done (``DonePage``) after one event, up to another: the event, the task's number and its job's."""
        sql = """
            SELECT events.id, events.seq, tasks.job FROM events JOIN tasks ON tasks.seq = events.seq
            WHERE events.id > :after AND events.id <= :up_to
                AND (move = 'completed' OR move = 'failed' AND events.reason = 'selector_missing')
            ORDER BY events.id LIMIT :most
        """
        return [tuple(row) for row in self._database.rows(sql, after=after, up_to=up_to, most=most)]

    def done_pages(self, tasks: Sequence[int]) -> list[DonePage]:
        """Those of these tasks (their numbers) that fields were asked of, in this order."""
        sql = """
            SELECT tasks.seq, job, result, detail, body FROM tasks JOIN task_bodies ON task_bodies.seq = tasks.seq
            WHERE tasks.seq IN (SELECT value FROM json_each(:tasks))
                AND (status = 'completed' AND reason IS NULL AND result IS NOT NULL
                    OR status = 'failed' AND reason = 'selector_missing')
        """
        found = {row.seq: row for row in self._database.rows(sql, tasks=list(tasks))}
        pages = []
        for row in (found[task] for task in tasks if task in found):
            body = orjson.loads(row.body)
            spec = body.get("spec", {})
            if isinstance(spec.get("extract"), dict) and not spec.get("is_sitemap"):
                failed = row.detail or "" if row.result is None else ""
                url = body["urls"][0]
                pages.append(DonePage(task=row.seq, job=row.job, url=url, spec=spec, result=row.result, detail=failed))
        return pages

    def tasks_by_number(self, tasks: Sequence[int]) -> list[TaskId]:
        """Those of these tasks (their numbers) that aren't archived."""
        sql = "SELECT id FROM tasks WHERE seq IN (SELECT value FROM json_each(:tasks))"
        return [row.id for row in self._database.rows(sql, tasks=list(tasks))]

    def field_runs(self, jobs: Iterable[int]) -> dict[int, FieldRun]:
        """These jobs (their numbers), with what their fields gave."""
        sql = """
            SELECT n, id, owner, name, rules, counts, on_drop, EXISTS (
                    SELECT 1 FROM job_counts WHERE job_counts.job = n AND tasks > 0 AND status = 'cancelled'
                ) AS is_called_off
            FROM jobs
            LEFT JOIN crawls ON crawls.job = n LEFT JOIN job_fields ON job_fields.job = n
            WHERE n IN (SELECT value FROM json_each(:jobs))
        """
        wanted = list(jobs)
        warned: dict[int, set[str]] = {}
        of_jobs = "SELECT job, field FROM field_warnings WHERE job IN (SELECT value FROM json_each(:jobs))"
        for row in self._database.rows(of_jobs, jobs=wanted):
            warned.setdefault(row.job, set()).add(row.field)
        return {
            row.n: FieldRun(
                n=row.n,
                id=row.id,
                run=_run_of(row),
                counts=_unpacked(row.counts or b""),
                pauses=row.on_drop == "pause",
                is_crawl=row.rules is not None,
                is_called_off=bool(row.is_called_off),
                warned=frozenset(warned.get(row.n, ())),
            )
            for row in self._database.rows(sql, jobs=wanted)
        }

    def fields_before(self, job: int, run: str) -> tuple[JobId, FieldCounts] | None:
        """Return the last good run before a job that was not cancelled.

        Series of fields that dropped in it end before that; those that were accepted so have none.
        """
        sql = """
            SELECT n, jobs.id, counts FROM job_fields JOIN jobs ON jobs.n = job_fields.job
            WHERE run = :run AND job_fields.job < :job AND NOT EXISTS (
                SELECT 1 FROM job_counts
                WHERE job_counts.job = job_fields.job AND tasks > 0 AND status NOT IN ('completed', 'failed')
            ) AND NOT EXISTS (
                SELECT 1 FROM field_warnings
                WHERE job = n AND field IN (SELECT value FROM json_each(:bad)) AND ended IS NULL
            ) ORDER BY job_fields.job DESC LIMIT 1
        """
        row = self._database.row(sql, run=run, job=job, bad=list(RUN_WARNINGS))
        if row is None:
            return None
        counts = _unpacked(row.counts)
        sql = "SELECT field FROM field_warnings WHERE job = :job AND ended = :accepted"
        for (field,) in self._database.rows(sql, job=row.n, accepted=ACCEPTED):
            for series in counts.series.values():
                series.pop(field, None)
        return row.id, counts

    def lasting_warnings(self, *, now: float) -> list[tuple[JobId, FieldWarning]]:
        """The warnings of jobs that weren't run again since, with the jobs' ids."""
        sql = """
            SELECT jobs.id, since, warning FROM field_warnings
            JOIN jobs ON jobs.n = field_warnings.job JOIN job_fields ON job_fields.job = field_warnings.job
            WHERE ended IS NULL AND since > :after AND NOT EXISTS (
                SELECT 1 FROM job_fields later WHERE later.run = job_fields.run AND later.job > job_fields.job)
            ORDER BY since LIMIT 100
        """
        found = self._database.rows(sql, after=now - WARNED_FOR_S)
        return [(row.id, _warning(row)) for row in found]

    def fields(self, job: JobId, owner: str | None = None) -> FieldsView | None:
        """What the fields of a job gave, and in the last good run; None where it doesn't exist or isn't the owner's."""
        row = self._database.row("SELECT n, owner FROM jobs WHERE id = :job", job=job)
        if row is None or owner not in (None, row.owner):
            return None
        run = self.field_runs([row.n])[row.n]
        earlier = self.fields_before(row.n, run.run)
        return FieldsView(
            job=job,
            pages=run.counts.pages,
            fields=tuple(
                FieldView(
                    name=name,
                    now=_seen(count),
                    before=_seen(earlier[1].fields[name]) if earlier and name in earlier[1].fields else None,
                )
                for name, count in run.counts.fields.items()
            ),
            before=None if earlier is None else earlier[0],
            warnings=self._warnings_of([row.n]).get(row.n, ()),
        )

    def _warnings_of(self, jobs: Iterable[int]) -> dict[int, tuple[FieldWarning, ...]]:
        """The warnings that last of these jobs (their numbers)."""
        sql = """
            SELECT job, since, warning FROM field_warnings
            WHERE ended IS NULL AND job IN (SELECT value FROM json_each(:jobs)) ORDER BY since, field
        """
        found: dict[int, tuple[FieldWarning, ...]] = {}
        for row in self._database.rows(sql, jobs=list(jobs)):
            found[row.job] = (*found.get(row.job, ()), _warning(row))
        return found


def _warning(row: Any) -> FieldWarning:
    return msgspec.structs.replace(decode(row.warning, FieldWarning), since=row.since)


def _run_of(row: Any) -> str:
    """What all runs of a crawl or a list have in common: where it begins, else what it is called."""
    if row.rules is not None:
        start = sorted(msgspec.json.decode(row.rules, type=CrawlRules).start)
        return dedupe_digest(row.owner, f"crawl {' '.join(start)}")
    return dedupe_digest(row.owner, f"list {row.name or row.id}")


def _seen(count: FieldCount) -> FieldSeen:
    rows = sorted(count.rows.items(), key=lambda item: -item[1])
    example = next((count.examples[letter] for letter, _ in rows if letter in count.examples), None)
    return FieldSeen(
        rows=sum(count.rows.values()),
        types={TYPES.get(letter, TYPES[EMPTY]): times for letter, times in rows},
        example=None if example is None else example.value,
        url=None if example is None else example.url,
    )
