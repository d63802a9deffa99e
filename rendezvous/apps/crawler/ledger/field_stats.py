"""Storage for field statistics and field warnings.

``apps.crawler.quality.field_guard`` computes them. They are stored here to survive restarts and to serve as the
baseline for the next run. A warning stays active until the rows are repaired or the change is accepted.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final, Literal

import attrs
import msgspec
import orjson

from rendezvous.apps.crawler.ledger.repairs import RepairReader
from rendezvous.errors import job_not_found
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation, Value
from rendezvous.ledger.readers.job_parts import decode_warning, read_warnings
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.submit import dedupe_digest, jobs_by_id
from swarm.model import Cid, JobId, Refusal, TaskId
from swarm.wire import RUN_WARNINGS, CrawlRules, FieldSeen, FieldsView, FieldView, FieldWarning, SelectorRepair

if TYPE_CHECKING:
    from rendezvous.apps.crawler.policy.field_counts import FieldCount, FieldCounts

#: The counter that holds the field guard's position in the event log.
POSITION_COUNTER: Final = "fields"
#: The resolution of a warning that makes the field's new behaviour the baseline.
ACCEPTED: Final = "accepted"
#: The number of past runs per crawl whose statistics are retained.
MAX_RUNS: Final = 20
#: Warnings older than this no longer raise an alert.
MAX_WARNING_AGE_S: Final = 604_800.0

SAVE_FIELDS: Final = Sql("""
    INSERT INTO job_fields (job, run, counts) VALUES (:job, :run, :counts)
    ON CONFLICT (job) DO UPDATE SET run = excluded.run, counts = excluded.counts
""")
DELETE_OLD_RUNS: Final = Sql("""
    DELETE FROM job_fields WHERE run = :run AND job < (
        SELECT job FROM job_fields WHERE run = :run ORDER BY job DESC LIMIT 1 OFFSET :runs)
""")
INSERT_WARNING: Final = Sql("""
    INSERT INTO field_warnings (job, field, since, warning) VALUES (:job, :field, :since, :warning)
    ON CONFLICT (job, field) DO NOTHING
""")
END_WARNING: Final = Sql("""
    UPDATE field_warnings SET ended = :how WHERE job = :job AND field = :field AND ended IS NULL
""")
ACCEPT_ALL: Final = Sql("UPDATE field_warnings SET ended = 'accepted' WHERE job = :job")


class StoredFields(Value, frozen=True, kw_only=True):
    """The stored field statistics of a job."""

    job: int
    #: The key that all runs of a crawl share.
    run: str
    #: A compressed ``FieldCounts``.
    counts: bytes


class StoredWarning(Value, frozen=True, kw_only=True):
    """A stored field warning. ``warning`` is a ``swarm.wire.FieldWarning`` as JSON."""

    job: int
    field: str
    warning: str


class KeepFields(Operation[None], frozen=True, kw_only=True):
    """An operation that saves the field guard's statistics, warnings and position."""

    #: The last event of the previous check, and the last event of this check.
    after: int
    through: int
    fields: tuple[StoredFields, ...] = ()
    warnings: tuple[StoredWarning, ...] = ()


class EndWarnings(Operation[int | Refusal], frozen=True, kw_only=True):
    """An operation that resolves a job's warnings and returns the number resolved."""

    owner: str | None
    job: JobId
    fields: tuple[str, ...]
    how: Literal["repaired", "accepted"]


def save_fields(tx: Transaction, op: KeepFields) -> None:
    """Save the result of a check, unless another root has advanced the position in the meantime."""
    if tx.counter(POSITION_COUNTER) != op.after:
        return
    if op.through > op.after:
        tx.next(POSITION_COUNTER, op.through - op.after)
    tx.db.write(SAVE_FIELDS, [{"job": item.job, "run": item.run, "counts": item.counts} for item in op.fields])
    tx.db.write(DELETE_OLD_RUNS, [{"run": item.run, "runs": MAX_RUNS} for item in op.fields])
    tx.db.write(
        INSERT_WARNING,
        [{"job": item.job, "field": item.field, "since": tx.now, "warning": item.warning} for item in op.warnings],
    )


def end_warnings(tx: Transaction, op: EndWarnings) -> int | Refusal:
    """Resolve warnings as repaired or accepted. A bad run can only be accepted, which also accepts its fields."""
    job = jobs_by_id(tx, [op.job]).get(op.job)
    if job is None or op.owner not in (None, job.owner):
        return job_not_found(op.job)
    fields = [field for field in dict.fromkeys(op.fields) if op.how == ACCEPTED or field not in RUN_WARNINGS]
    resolved = [field for field in fields if tx.db.run(END_WARNING, how=op.how, job=job.n, field=field)]
    if any(field in RUN_WARNINGS for field in resolved):
        tx.db.run(ACCEPT_ALL, job=job.n)
    return len(resolved)


def pack_counts(counts: FieldCounts) -> bytes:
    """Compress statistics for storage. Series mostly repeat one letter, so they compress well."""
    return zlib.compress(msgspec.json.encode(counts), 1)


def unpack_counts(counts: bytes) -> FieldCounts:
    from rendezvous.apps.crawler.policy.field_counts import FieldCounts

    return msgspec.json.decode(zlib.decompress(counts), type=FieldCounts) if counts else FieldCounts()


@attrs.frozen(kw_only=True)
class DonePage:
    """An extraction task that completed, or that failed because a required field was missing.

    Args:
        task: the task's number.
        job: the job's number.
        url: the task's first URL.
        spec: the task's spec.
        result: the manifest's CID, or None if the task failed.
        detail: the error message if it failed.
    """

    task: int
    job: int
    url: str
    spec: dict[str, Any]
    result: Cid | None
    detail: str


@attrs.frozen(kw_only=True)
class FieldRun:
    """A job, viewed as one run of a repeatable crawl or URL list.

    Args:
        n: the job's number.
        id: the job's ID.
        run: the key that all runs share.
        counts: the field statistics so far.
        pauses: a warning should pause the job.
        is_crawl: the job follows links.
        is_cancelled: the job has cancelled tasks.
        warned: the fields that have an active or resolved warning.
    """

    n: int
    id: JobId
    run: str
    counts: FieldCounts
    pauses: bool
    is_crawl: bool
    is_cancelled: bool
    warned: frozenset[str]

    def fails_without(self, field: str) -> bool:
        """Return whether a page without a field fails and is not stored. In a crawl it only yields no row."""
        return not self.is_crawl and field in self.counts.asked.get("require", ())


class FieldReader(RepairReader):
    """Queries for field statistics and warnings."""

    def last_checked_event(self) -> int:
        """Return the ID of the last event that the field guard checked, or 0."""
        row = self._database.row("SELECT value FROM counters WHERE name = :name", name=POSITION_COUNTER)
        return 0 if row is None else int(row.value)

    def last_done(self, after: int) -> int:
        """Return the ID of the latest event after ``after`` that produced a ``DonePage``, or 0."""
        sql = """
            SELECT max(id) AS event FROM events WHERE id > :after
                AND (move = 'completed' OR move = 'failed' AND events.reason = 'selector_missing')
        """
        return self._database.row(sql, after=after).event or 0

    def done_after(self, after: int, up_to: int, limit: int) -> list[tuple[int, int, int]]:
        """Return (event ID, task number, job number) for each event in a range that produced a ``DonePage``."""
        # With a join, PostgreSQL may read every task.
        sql = """
            SELECT events.id, events.seq, (SELECT job FROM tasks WHERE seq = events.seq) AS job FROM events
            WHERE events.id > :after AND events.id <= :up_to
                AND (move = 'completed' OR move = 'failed' AND events.reason = 'selector_missing')
            ORDER BY events.id LIMIT :limit
        """
        return [tuple(row) for row in self._database.rows(sql, after=after, up_to=up_to, limit=limit)]

    def done_pages(self, tasks: Sequence[int]) -> list[DonePage]:
        """Return the extraction tasks among these task numbers, in the given order."""
        sql = """
            SELECT tasks.seq, job, result, detail, body FROM tasks JOIN task_bodies ON task_bodies.seq = tasks.seq
            WHERE tasks.seq IN (SELECT value FROM json_each(:tasks))
                AND (status = 'completed' AND reason IS NULL AND result IS NOT NULL
                    OR status = 'failed' AND reason = 'selector_missing')
        """
        rows = {row.seq: row for row in self._database.rows(sql, tasks=list(tasks))}
        pages = []
        for row in (rows[task] for task in tasks if task in rows):
            body = orjson.loads(row.body)
            spec = body.get("spec", {})
            if body["urls"] and isinstance(spec.get("extract"), dict) and not spec.get("is_sitemap"):
                detail = row.detail or "" if row.result is None else ""
                url = body["urls"][0]
                pages.append(DonePage(task=row.seq, job=row.job, url=url, spec=spec, result=row.result, detail=detail))
        return pages

    def select_list_pages(self, tasks: Sequence[int]) -> set[int]:
        """Return the task numbers among these whose rows lead to detail pages."""
        sql = "SELECT seq FROM task_bodies WHERE seq IN (SELECT value FROM json_each(:tasks)) AND body LIKE :pattern"
        return {row.seq for row in self._database.rows(sql, tasks=list(tasks), pattern='%"detail":%')}

    def tasks_by_number(self, tasks: Sequence[int]) -> list[TaskId]:
        """Return the IDs of the tasks with these numbers, omitting archived tasks."""
        sql = "SELECT id FROM tasks WHERE seq IN (SELECT value FROM json_each(:tasks))"
        return [row.id for row in self._database.rows(sql, tasks=list(tasks))]

    def field_runs(self, jobs: Iterable[int]) -> dict[int, FieldRun]:
        """Load the jobs with these numbers and their field statistics."""
        sql = """
            SELECT n, id, owner, name, rules, counts, on_drop, EXISTS (
                    SELECT 1 FROM job_counts WHERE job_counts.job = n AND tasks > 0 AND status = 'cancelled'
                ) AS is_cancelled
            FROM jobs
            LEFT JOIN crawls ON crawls.job = n LEFT JOIN job_fields ON job_fields.job = n
            WHERE n IN (SELECT value FROM json_each(:jobs))
        """
        numbers = list(jobs)
        warned: dict[int, set[str]] = {}
        warnings_sql = "SELECT job, field FROM field_warnings WHERE job IN (SELECT value FROM json_each(:jobs))"
        for row in self._database.rows(warnings_sql, jobs=numbers):
            warned.setdefault(row.job, set()).add(row.field)
        return {
            row.n: FieldRun(
                n=row.n,
                id=row.id,
                run=_run_key(row),
                counts=unpack_counts(row.counts or b""),
                pauses=row.on_drop == "pause",
                is_crawl=row.rules is not None,
                is_cancelled=bool(row.is_cancelled),
                warned=frozenset(warned.get(row.n, ())),
            )
            for row in self._database.rows(sql, jobs=numbers)
        }

    def fields_before(self, job: int, run: str, *, like: FieldCounts | None = None) -> tuple[JobId, FieldCounts] | None:
        """Return the ID and statistics of the last good run before a job."""
        return next(self._iter_good_runs(job, run, like), None)

    def read_baseline_counts(self, run: FieldRun) -> FieldCounts:
        """Return the statistics that a job's fields are compared with."""
        repairs = self.list_repairs(run.id)
        runs = [with_repairs(counts, repairs) for _, counts in self._iter_good_runs(run.n, run.run, run.counts)]
        return with_repairs(run.counts, repairs).build_baseline(runs)

    def _iter_good_runs(self, job: int, run: str, like: FieldCounts | None) -> Iterator[tuple[JobId, FieldCounts]]:
        """Yield the ID and statistics of the good runs before a job, latest first, ignoring cancelled runs.

        The series of a field that broke in a run ends before the break. A field whose change was accepted has no
        series. With ``like``, the job's own statistics, runs of another page type are ignored too.
        """
        sql = """
            SELECT n, jobs.id, counts FROM job_fields JOIN jobs ON jobs.n = job_fields.job
            WHERE run = :run AND job_fields.job < :job AND NOT EXISTS (
                SELECT 1 FROM job_counts
                WHERE job_counts.job = job_fields.job AND tasks > 0 AND status NOT IN ('completed', 'failed')
            ) AND NOT EXISTS (
                SELECT 1 FROM field_warnings
                WHERE job = n AND field IN (SELECT value FROM json_each(:bad)) AND ended IS NULL
            ) ORDER BY job_fields.job DESC LIMIT :runs
        """
        for row in self._database.rows(sql, run=run, job=job, bad=list(RUN_WARNINGS), runs=MAX_RUNS):
            counts = unpack_counts(row.counts)
            if not counts.is_comparable(like):
                continue
            accepted = "SELECT field FROM field_warnings WHERE job = :job AND ended = :accepted"
            for (field,) in self._database.rows(accepted, job=row.n, accepted=ACCEPTED):
                for series in counts.series.values():
                    series.pop(field, None)
            yield row.id, counts

    def active_warnings(self, *, now: float) -> list[tuple[JobId, FieldWarning]]:
        """Return the active warnings, with their job IDs, for jobs that have not been run again."""
        sql = """
            SELECT jobs.id, since, warning FROM field_warnings
            JOIN jobs ON jobs.n = field_warnings.job JOIN job_fields ON job_fields.job = field_warnings.job
            WHERE ended IS NULL AND since > :after AND NOT EXISTS (
                SELECT 1 FROM job_fields later WHERE later.run = job_fields.run AND later.job > job_fields.job)
            ORDER BY since LIMIT 100
        """
        rows = self._database.rows(sql, after=now - MAX_WARNING_AGE_S)
        return [(row.id, decode_warning(row)) for row in rows]

    def fields(self, job: JobId, owner: str | None = None) -> FieldsView | None:
        """Return a job's field statistics beside those of the last good run, or None if the owner has no such job."""
        row = self._database.row("SELECT n, owner FROM jobs WHERE id = :job", job=job)
        if row is None or owner not in (None, row.owner):
            return None
        run = self.field_runs([row.n])[row.n]
        baseline = self.fields_before(row.n, run.run, like=run.counts)
        return FieldsView(
            job=job,
            pages=run.counts.pages,
            fields=tuple(
                FieldView(
                    name=name,
                    now=_summarise(count),
                    before=_summarise(baseline[1].fields[name]) if baseline and name in baseline[1].fields else None,
                )
                for name, count in run.counts.fields.items()
            ),
            before=None if baseline is None else baseline[0],
            warnings=read_warnings(self._database, [row.n]).get(row.n, ()),
            repairs=self.list_repairs(job),
        )


def with_repairs(counts: FieldCounts, repairs: Iterable[SelectorRepair]) -> FieldCounts:
    """Return statistics under the repaired selectors, which find the same values as those that they replace."""
    from rendezvous.apps.crawler.policy.repairs import apply_repairs

    return msgspec.structs.replace(counts, asked=apply_repairs(counts.asked, repairs))


def _run_key(row: Any) -> str:
    rules = None if row.rules is None else msgspec.json.decode(row.rules, type=CrawlRules)
    return build_run_key(row.owner, rules, row.name or row.id)


def build_run_key(owner: str, rules: CrawlRules | None, name: str) -> str:
    """Return the key that all runs share. It is based on a crawl's start URLs or a list's name."""
    return dedupe_digest(owner, f"list {name}" if rules is None else f"crawl {' '.join(sorted(rules.start))}")


def _summarise(count: FieldCount) -> FieldSeen:
    from rendezvous.apps.crawler.policy.fields import EMPTY, TYPES

    rows = sorted(count.rows.items(), key=lambda item: -item[1])
    example = next((count.examples[letter] for letter, _ in rows if letter in count.examples), None)
    return FieldSeen(
        rows=sum(count.rows.values()),
        types={TYPES.get(letter, TYPES[EMPTY]): total for letter, total in rows},
        example=None if example is None else example.value,
        url=None if example is None else example.url,
    )
