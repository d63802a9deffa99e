"""Queries for the review of finished runs.

The verdict on a bad run is stored as a field warning under a reserved name (``swarm.wire.RUN_WARNINGS``), so it is
shown, alerted on and accepted like any other warning. A good run stores nothing.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final

import attrs
import msgspec
import orjson

from rendezvous.apps.crawler.ledger.crawl_reader import CrawlReader
from rendezvous.apps.crawler.ledger.field_stats import MAX_RUNS, FieldReader, FieldRun, with_repairs
from rendezvous.apps.crawler.ledger.repairs import APPLIED
from rendezvous.ledger.models.views import unpack
from swarm.content.steps import is_paginated
from swarm.model import Cid, JobId
from swarm.wire import LAST, MAX_INT, RECHECK_KEY, RUN_WARNINGS, CrawlRules, FieldWarning, decode

if TYPE_CHECKING:
    from rendezvous.apps.crawler.policy.field_counts import FieldCounts

#: A larger run is judged by a sample of this size and by its last pages, where an expired login shows first.
SAMPLE_PAGES: Final = 1_000
LAST_PAGES: Final = 20
#: The number of an owner's jobs that are searched for the previous run of a URL list.
SEARCHED_JOBS: Final = 1_000


@attrs.frozen(kw_only=True)
class FinishedJob:
    """A job whose tasks have all completed or failed.

    Args:
        rules: None for a URL list.
        warnings: its active and resolved warnings, by field, except those whose rows the root has repaired.
        accepted: the fields whose warnings its owner accepted.
    """

    n: int
    id: JobId
    owner: str
    name: str | None
    rules: CrawlRules | None
    completed: int
    failed: int
    warnings: Mapping[str, FieldWarning]
    accepted: frozenset[str]


@attrs.frozen(kw_only=True)
class FinishedTask:
    """The task of one page."""

    url: str
    spec: Mapping[str, Any]
    result: Cid | None
    reason: str | None
    detail: str


class RunReader(CrawlReader, FieldReader):
    """Finished runs and their baselines."""

    def last_job_number(self) -> int:
        """Return the number of the newest job, or 0."""
        return self._database.row("SELECT max(value) AS n FROM counters WHERE name = 'job'").n or 0

    def list_running_jobs(self) -> set[int]:
        """Return the numbers of the jobs that have work left."""
        sql = """
            SELECT job FROM job_counts WHERE tasks > 0 AND status IN ('pending', 'waiting', 'active')
            UNION SELECT job FROM crawls WHERE asked_to IS NOT NULL
            UNION SELECT job FROM job_repairs WHERE checked IS NULL
        """
        return {row.job for row in self._database.rows(sql)}

    def list_finished_runs(self, jobs: Iterable[int]) -> dict[int, JobId | None]:
        """Return the finished jobs among these numbers. Each maps to its ID if it is a crawl or has a name."""
        sql = """
            SELECT n, CASE WHEN name IS NOT NULL OR rules IS NOT NULL THEN id END AS id
            FROM jobs LEFT JOIN crawls ON crawls.job = n
            WHERE n IN (SELECT value FROM json_each(:jobs)) AND asked_to IS NULL AND NOT EXISTS (
                SELECT 1 FROM job_counts WHERE job = n AND tasks > 0 AND status IN ('pending', 'waiting', 'active'))
            ORDER BY n
        """
        return dict(self._database.rows(sql, jobs=list(jobs)))

    def find_finished_job(self, job: JobId) -> FinishedJob | None:
        """Return a job unless it is still running or was cancelled."""
        sql = """
            SELECT n, owner, name, rules, status, tasks FROM jobs
            JOIN job_counts ON job_counts.job = n LEFT JOIN crawls ON crawls.job = n
            WHERE id = :job AND asked_to IS NULL AND tasks > 0
        """
        rows = self._database.rows(sql, job=job)
        counts = {row.status: row.tasks for row in rows}
        if not counts or counts.keys() - {"completed", "failed"}:
            return None
        row = rows[0]
        warnings = self._database.rows("SELECT field, warning, ended FROM field_warnings WHERE job = :job", job=row.n)
        return FinishedJob(
            n=row.n,
            id=job,
            owner=row.owner,
            name=row.name,
            rules=None if row.rules is None else msgspec.json.decode(row.rules, type=CrawlRules),
            completed=counts.get("completed", 0),
            failed=counts.get("failed", 0),
            warnings={one.field: decode(one.warning, FieldWarning) for one in warnings if one.ended != APPLIED},
            accepted=frozenset(warning.field for warning in warnings if warning.ended == "accepted"),
        )

    def find_baseline(self, job: FinishedJob) -> FinishedJob | None:
        """Return the last good run before a job: a crawl with the same start URLs, or a list with the same name."""
        if job.rules is not None:
            baseline_id = self.crawl_before(
                msgspec.structs.replace(job.rules, since=LAST), owner=job.owner, before=job.n
            )
            return None if baseline_id is None else self.find_finished_job(baseline_id)
        sql = """
            SELECT id FROM (SELECT * FROM jobs WHERE owner = :owner AND n < :job ORDER BY n DESC LIMIT :limit) AS recent
            WHERE name = :name AND NOT EXISTS (SELECT 1 FROM crawls WHERE job = n) ORDER BY n DESC
        """
        for row in self._database.rows(sql, owner=job.owner, job=job.n, name=job.name, limit=SEARCHED_JOBS):
            previous = self.find_finished_job(row.id)
            if previous and previous.completed and previous.warnings.keys() & RUN_WARNINGS <= previous.accepted:
                return previous
        return None

    def is_last_good_run(self, job: JobId) -> bool:
        finished = self.find_finished_job(job)
        baseline = finished and self.find_baseline(attrs.evolve(finished, n=MAX_INT))
        return baseline is not None and baseline.id == job

    def find_field_baseline(self, run: FieldRun, field: str) -> FieldCounts:
        """Return the counts of the last good run in which a field worked; none if its loss was accepted.

        Runs with another page type or selector are ignored.
        """
        from rendezvous.apps.crawler.policy.field_counts import FieldCounts

        sql = """
            SELECT job FROM job_fields WHERE run = :run AND job < :job AND NOT EXISTS (
                SELECT 1 FROM field_warnings WHERE field_warnings.job = job_fields.job
                    AND field IN (SELECT value FROM json_each(:fields)) AND coalesce(ended, '') != 'accepted')
            ORDER BY job DESC LIMIT :runs
        """
        repairs = self.list_repairs(run.id)
        own = with_repairs(run.counts, repairs)
        for row in self._database.rows(sql, run=run.run, job=run.n, fields=[field, *RUN_WARNINGS], runs=MAX_RUNS):
            previous = self.field_runs([row.job])[row.job]
            counts = with_repairs(previous.counts, repairs)
            if counts.is_comparable(own) and not own.has_other_selector(counts, field):
                return FieldCounts() if field in previous.warned else counts
        return FieldCounts()

    def find_job_number(self, job: JobId) -> int | None:
        """Return a job's number, or None if it doesn't exist."""
        row = self._database.row("SELECT n FROM jobs WHERE id = :job", job=job)
        return None if row is None else row.n

    def find_intact_run(self, job: int, run: str, fields: Iterable[str]) -> int | None:
        """Return the number of the last good run before a job whose stored rows have these fields intact."""
        sql = """
            SELECT job FROM job_fields WHERE run = :run AND job < :job AND NOT EXISTS (
                SELECT 1 FROM field_warnings WHERE field_warnings.job = job_fields.job
                    AND field IN (SELECT value FROM json_each(:fields))
                    AND coalesce(ended, '') NOT IN ('accepted', 'applied')
            ) AND NOT EXISTS (
                SELECT 1 FROM job_counts
                WHERE job_counts.job = job_fields.job AND tasks > 0 AND status NOT IN ('completed', 'failed')
            ) ORDER BY job DESC LIMIT 1
        """
        row = self._database.row(sql, run=run, job=job, fields=[*fields, *RUN_WARNINGS])
        return None if row is None else row.job

    def list_completed_tasks(self, job: int, after: int, limit: int) -> dict[int, FinishedTask]:
        """Return a job's next completed tasks by number, archived or not."""
        sql = """
            SELECT page.*, body, NULL AS record FROM (
                SELECT seq, result, reason, detail FROM tasks
                WHERE job = :job AND status = 'completed' AND seq > :after ORDER BY seq LIMIT :limit
            ) page JOIN task_bodies ON task_bodies.seq = page.seq
            UNION ALL SELECT seq, NULL, NULL, NULL, NULL, record FROM archive
            WHERE job = :job AND status = 'completed' AND seq > :after
            ORDER BY seq LIMIT :limit
        """
        return {row.seq: _read_task(row)[0] for row in self._database.rows(sql, job=job, after=after, limit=limit)}

    def find_failed_page(self, job: int) -> FinishedTask | None:
        """Return the first page of an explicit pagination that failed, so that the pages after it were not fetched."""
        sql = """
            SELECT tasks.seq, NULL AS result, reason, detail, body, NULL AS record
            FROM tasks JOIN task_bodies ON task_bodies.seq = tasks.seq
            WHERE job = :job AND status = 'failed' AND tasks.seq > :after ORDER BY tasks.seq LIMIT :limit
        """
        tasks = (_read_task(row)[0] for row in self._database.scan(sql, job=job, after=0))
        return next((task for task in tasks if is_paginated(task.spec)), None)

    def sample_tasks(self, job: int) -> list[FinishedTask]:
        """Return a repeatable sample of a job's pages, archived or not, in the order in which they were queued."""
        # Multiplying modulo a prime shuffles the tasks. Taking every nth one could hit only the list pages.
        sql = """
            WITH every_task AS (
                    SELECT seq FROM tasks WHERE job = :job UNION ALL SELECT seq FROM archive WHERE job = :job),
                spread AS (SELECT seq FROM every_task ORDER BY seq * 618034 % 1000003 LIMIT :spread),
                tail AS (SELECT seq FROM every_task ORDER BY seq DESC LIMIT :tail)
            SELECT result, reason, detail, body, record
            FROM (SELECT seq FROM spread UNION SELECT seq FROM tail) AS chosen
            LEFT JOIN tasks ON tasks.seq = chosen.seq LEFT JOIN task_bodies ON task_bodies.seq = chosen.seq
            LEFT JOIN archive ON archive.seq = chosen.seq ORDER BY chosen.seq
        """
        rows = self._database.rows(sql, job=job, spread=SAMPLE_PAGES, tail=LAST_PAGES)
        return [task for task, is_page in map(_read_task, rows) if is_page]


def _read_task(row: Any) -> tuple[FinishedTask, bool]:
    """Return a live or archived task, and whether it is a page of the job, unlike a sitemap or a recheck."""
    row = row if row.record is None else unpack(row.record)[0]
    body = orjson.loads(row.body)
    spec, urls = body.get("spec", {}), body.get("urls") or [""]
    task = FinishedTask(url=urls[0], spec=spec, result=row.result, reason=row.reason, detail=row.detail or "")
    return task, bool(task.url) and not spec.get("is_sitemap") and RECHECK_KEY not in body.get("meta", {})
