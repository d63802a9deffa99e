"""Queries about jobs: their progress, failures and remaining work."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final

import attrs
import orjson

from rendezvous.ledger.db.reading import MAX_PAGE_SIZE, Reader, parse_cursor
from rendezvous.ledger.hooks import LedgerHooks
from rendezvous.ledger.policy.pauses import THE_IMPORT
from rendezvous.ledger.readers.hosts import MAX_COUNT
from rendezvous.ledger.readers.job_parts import read_crawls, read_repairs, read_warnings
from swarm.content.task_names import name_result
from swarm.model import TERMINAL, JobId, Settle, Status, TaskId
from swarm.system.text.forecast import Sample
from swarm.system.text.ids import PART_OF_ID
from swarm.system.text.names import fold_name, normalize_name
from swarm.wire import MAX_INT, JobView, Page
from swarm.wire.jobs import MAX_SILENCE_S

MAX_SITES: Final = 100
#: The number of tasks or host queues sampled to find the hosts that a job is waiting for.
TASK_SAMPLE: Final = 1_000
#: The interval between progress samples of a running job.
STEP_S: Final = 10.0
#: The number of recent jobs searched for running ones. A swarm may have as many jobs as tasks.
JOBS_SEARCHED: Final = 100_000


@attrs.frozen(kw_only=True)
class FailureSummary:
    """The number of a job's tasks that failed for a reason, capped at ``MAX_COUNT``, with the latest as an example."""

    reason: str
    tasks: int
    example: TaskId
    url: str
    detail: str


@attrs.frozen(kw_only=True)
class HostBacklog:
    """A host's backlog: its number of ready tasks (capped at ``MAX_COUNT``), the next task and its rate limit."""

    host: str
    tasks: int
    task: TaskId
    rate_per_s: float

    @property
    def lasts_s(self) -> float:
        """The minimum time that the rate limit allows for this backlog."""
        return self.tasks / self.rate_per_s if self.rate_per_s else 0.0


def slowest_s(sites: Iterable[HostBacklog]) -> float:
    """Return the minimum time that the slowest host needs for its backlog."""
    return max((site.lasts_s for site in sites), default=0.0)


def _name_task(task: TaskId, body: Mapping[str, Any]) -> str:
    return name_result(task, body["urls"], body.get("meta", {}))


class JobReader(Reader):
    """The job queries of the ledger reader."""

    hooks: Sequence[LedgerHooks]

    def job(self, job: JobId, owner: str | None = None) -> JobView | None:
        """Return a job, or None if it doesn't exist or belongs to another owner."""
        row = self._database.row("SELECT n, owner FROM jobs WHERE id = :job", job=job)
        return None if row is None or owner not in (None, row.owner) else self._jobs([row.n]).get(row.n)

    def has_job(self, job: JobId, owner: str | None = None) -> bool:
        """Return True if the job exists and belongs to ``owner``. An owner of None matches every job."""
        row = self._database.row("SELECT owner FROM jobs WHERE id = :job", job=job)
        return row is not None and owner in (None, row.owner)

    def find_oldest_job(self, jobs: list[JobId]) -> JobId | None:
        """Return the oldest of those of some jobs that exist."""
        sql = "SELECT n, id FROM jobs WHERE id IN (SELECT value FROM json_each(:jobs))"
        return next((row.id for row in sorted(self._database.rows(sql, jobs=jobs))), None)

    def find_import_pause(self, job: JobId) -> str | None:
        """Return the reason that an import has paused a job, if it has."""
        sql = "SELECT why FROM pauses WHERE scope = 'job' AND name = :job AND who = :who AND resumed_to IS NULL"
        row = self._database.row(sql, job=job, who=THE_IMPORT)
        return None if row is None else row.why

    def list_ended_jobs(self, jobs: Iterable[JobId]) -> list[JobId]:
        """Return those of some jobs that are done, that their programs have abandoned, or that do not exist."""
        views = {job: self.job(job) for job in jobs}
        return [job for job, view in views.items() if view is None or view.done or view.abandoned_at is not None]

    def find_last_change(self, job: JobId) -> float:
        """Return the time at which a task of a job last changed its status, or 0 if there is none."""
        sql = "SELECT max(changed_at) AS at FROM jobs JOIN job_counts ON job = n WHERE id = :job"
        return float(self._database.row(sql, job=job).at or 0.0)

    def is_repair_pending(self, job: JobId, owner: str | None = None) -> bool:
        """Return True if a job has finished and its rows may still be repaired."""
        row = self._database.row("SELECT n FROM jobs JOIN job_repairs ON job = n WHERE id = :job", job=job)
        view = row and self.job(job, owner)
        return bool(view and view.done and view.awaits_repair)

    def has_private_results(self) -> bool:
        sql = """
            SELECT 1 FROM jobs WHERE is_trusted_only = 1
            AND EXISTS (SELECT 1 FROM tasks WHERE tasks.job = jobs.n AND tasks.result IS NOT NULL) LIMIT 1
        """
        return self._database.row(sql) is not None

    def has_crawls(self) -> bool:
        return self._database.row("SELECT 1 FROM crawls LIMIT 1") is not None

    def has_trusted_only_jobs(self) -> bool:
        return self._database.row("SELECT 1 FROM jobs WHERE is_trusted_only = 1 LIMIT 1") is not None

    def list_pending_trusted_only(self, *, limit: int) -> list[JobId]:
        """Return the oldest jobs that only trusted workers may run and that have pending tasks."""
        sql = """
            SELECT id FROM job_counts JOIN jobs ON jobs.n = job_counts.job
            WHERE status = 'pending' AND tasks > 0 AND is_trusted_only = 1 ORDER BY n LIMIT :limit
        """
        return [row.id for row in self._database.rows(sql, limit=limit)]

    def jobs(self, owner: str | None = None, cursor: str | None = None, limit: int = 100) -> Page:
        """Return a page of jobs, newest first.

        Raises:
            MalformedInput: the cursor is invalid.
        """
        before = MAX_INT if cursor is None else parse_cursor(cursor, 1)[0]
        limit = min(limit, MAX_PAGE_SIZE)
        if owner is None:
            sql = "SELECT n FROM jobs WHERE n < :before ORDER BY n DESC LIMIT :limit"
            rows = self._database.rows(sql, before=before, limit=limit + 1)
        else:
            sql = "SELECT n FROM jobs WHERE owner = :owner AND n < :before ORDER BY n DESC LIMIT :limit"
            rows = self._database.rows(sql, owner=owner, before=before, limit=limit + 1)
        next_cursor = str(rows[limit - 1].n) if len(rows) > limit else None
        return Page(items=tuple(self._jobs([row.n for row in rows[:limit]]).values()), next=next_cursor)

    def find_jobs(self, text: str, owner: str | None, *, limit: int) -> list[JobView]:
        """Return the jobs whose names contain a text, or whose IDs start or end with it, newest first.

        This may scan all jobs. SQL ignores the case of ASCII letters only, so other characters are compared here.
        """
        sql = """
            SELECT n, name FROM jobs
            WHERE (owner = :owner OR :owner IS NULL) AND n < :before
                AND (lower(name) LIKE lower(:name) ESCAPE '!' OR id LIKE :id_start OR id LIKE :id_end)
            ORDER BY n DESC LIMIT :limit
        """
        escaped = re.sub("[!%_]", r"!\g<0>", normalize_name(text))
        name = re.sub(r"[^\x00-\x7f]+", "%", f"%{escaped}%")
        id_start = id_end = ""
        if PART_OF_ID.fullmatch(text.lower()):
            id_start = f"{text.lower()}%"
            id_end = f"%{text.lower()}"
        read = partial(self._database.rows, sql, owner=owner, name=name, id_start=id_start, id_end=id_end)
        found: list[int] = []
        before = MAX_INT
        while len(found) < limit and (rows := read(before=before, limit=limit if text.isascii() else MAX_PAGE_SIZE)):
            found += [row.n for row in rows if text.isascii() or fold_name(text) in fold_name(row.name)]
            before = rows[-1].n
        return list(self._jobs(found[:limit]).values())

    def running_jobs(self, limit: int) -> list[JobView]:
        """Return unfinished jobs, newest first, from the latest ``JOBS_SEARCHED`` jobs and those with active tasks."""
        sql = """
            SELECT n FROM jobs
            WHERE n IN (
                SELECT job FROM (
                    SELECT DISTINCT job FROM job_counts
                    WHERE job > (SELECT max(n) FROM jobs) - :window AND tasks > 0
                        AND status IN ('pending', 'waiting', 'active')
                    ORDER BY job DESC LIMIT :limit) latest
                UNION SELECT job FROM tasks WHERE status = 'active')
            ORDER BY n DESC LIMIT :limit
        """
        rows = self._database.rows(sql, window=JOBS_SEARCHED, limit=limit)
        return list(self._jobs([row.n for row in rows]).values())

    def running(self) -> int:
        """Count the unfinished jobs that ``running_jobs`` can find."""
        sql = """
            SELECT count(*) AS jobs FROM (
                SELECT job FROM job_counts WHERE job > (SELECT max(n) FROM jobs) - :window
                    AND tasks > 0 AND status IN ('pending', 'waiting', 'active')
                UNION SELECT job FROM tasks WHERE status = 'active') running
        """
        return int(self._database.row(sql, window=JOBS_SEARCHED).jobs)

    def _jobs(self, numbers: Iterable[int]) -> dict[int, JobView]:
        """Return job views by number, in the given order, omitting deleted jobs."""
        counts: dict[int, dict[str, int]] = {number: {} for number in numbers}
        sizes: dict[int, int | None] = {}
        job_numbers = list(counts)
        # One commit queues a crawl's revisits and clears ``asked_to``. Separate queries could see neither.
        revisiting: dict[int, bool] = {}
        sql = """
            SELECT job, status, tasks, result_bytes,
                (SELECT asked_to FROM crawls WHERE crawls.job = job_counts.job) AS asked_to
            FROM job_counts WHERE tasks > 0 AND job IN (SELECT value FROM json_each(:jobs))
        """
        for row in self._database.rows(sql, jobs=job_numbers):
            counts[row.job][row.status] = row.tasks
            revisiting[row.job] = row.asked_to is not None
            if row.status == Status.COMPLETED:
                sizes[row.job] = row.result_bytes
        crawls, warnings, repairs = self._read_optional_parts(job_numbers)
        opted_out = self._count_opted_out([number for number in counts if Status.FAILED in counts[number]])
        # This query runs last, so that a job that was deleted in the meantime does not look empty.
        sql = """
            SELECT n, id, owner, name, created_at, settle, acceptance, is_scheduled, is_open, is_trusted_only,
                has_unverified_login, interrupted_at,
                CASE WHEN seen_at + :silence_s < CASE WHEN is_open = 1 THEN (
                    SELECT value FROM counters WHERE name = 'ledger_time') ELSE interrupted_at END
                THEN seen_at WHEN seen_at IS NULL THEN interrupted_at END AS abandoned_at
            FROM jobs WHERE n IN (SELECT value FROM json_each(:jobs))
        """
        jobs = {row.n: row for row in self._database.rows(sql, jobs=job_numbers, silence_s=MAX_SILENCE_S)}
        return {
            number: JobView(
                id=jobs[number].id,
                owner=jobs[number].owner,
                created_at=jobs[number].created_at,
                total=sum(tasks.values()),
                counts=tasks,
                done=tasks.keys() <= TERMINAL and not (jobs[number].is_open or revisiting.get(number)),
                name=jobs[number].name,
                settle=Settle(jobs[number].settle or Settle.TASK),
                crawl=crawls.get(number),
                warnings=warnings.get(number, ()),
                acceptance=jobs[number].acceptance or "trust",
                size_bytes=sizes.get(number, 0),
                is_scheduled=bool(jobs[number].is_scheduled),
                is_open=bool(jobs[number].is_open),
                is_interrupted=jobs[number].interrupted_at is not None,
                abandoned_at=jobs[number].abandoned_at,
                trusted_only=bool(jobs[number].is_trusted_only),
                has_unverified_login=bool(jobs[number].has_unverified_login),
                opted_out=min(opted_out.get(number, 0), tasks.get(Status.FAILED, 0)),  # the counts are older
                repairs=repairs[number][0] if number in repairs else (),
                awaits_repair=number in repairs
                and (not tasks.keys() <= TERMINAL or repairs[number][1] != tasks.get(Status.COMPLETED, 0)),
            )
            for number, tasks in counts.items()
            if number in jobs
        }

    def _read_optional_parts(self, jobs: list[int]) -> tuple[Mapping[int, Any], ...]:
        """Return the crawls, warnings and repairs by job number. Most jobs have none, which takes one query."""
        sql = """
            SELECT n FROM jobs WHERE n IN (SELECT value FROM json_each(:jobs)) AND (
                EXISTS (SELECT 1 FROM crawls WHERE job = jobs.n)
                OR EXISTS (SELECT 1 FROM field_warnings WHERE job = jobs.n)
                OR EXISTS (SELECT 1 FROM job_repairs WHERE job = jobs.n))
        """
        if not self._database.rows(sql, jobs=jobs):
            return {}, {}, {}
        crawls = read_crawls(self._database, jobs)
        for application in self.hooks:
            crawls = {job: application.extend_crawl_view(self, job, view) for job, view in crawls.items()}
        return crawls, read_warnings(self._database, jobs), read_repairs(self._database, jobs)

    def _count_opted_out(self, jobs: list[int]) -> dict[int, int]:
        sql = """
            SELECT job, count(*) AS tasks FROM tasks
            WHERE job IN (SELECT value FROM json_each(:jobs)) AND status = 'failed' AND reason = 'opted_out'
            GROUP BY job
        """
        return {row.job: row.tasks for row in self._database.rows(sql, jobs=jobs)} if jobs else {}

    def samples(self, view: JobView, *, now: float) -> list[Sample]:
        """Return a job's progress from its creation until ``now``. ``view`` supplies the current counts."""
        sql = """
            SELECT at, ended, total, failed FROM jobs JOIN job_samples ON job_samples.job = jobs.n
            WHERE jobs.id = :job ORDER BY job_samples.n
        """
        samples = [Sample(*row) for row in self._database.rows(sql, job=view.id)]
        samples.insert(0, Sample(view.created_at, 0, samples[0].total if samples else view.total))
        finished = sum(view.counts.get(status, 0) for status in TERMINAL)
        latest = Sample(now, finished, view.total, view.counts.get(Status.FAILED, 0))
        if not view.done:
            samples.append(latest)
        elif latest[1:] != samples[-1][1:]:  # the root stopped before taking the final sample
            samples.append(latest._replace(at=min(now, samples[-1].at + STEP_S)))
        return samples

    def failures(self, job: JobId) -> list[FailureSummary]:
        """Return a job's failures by reason, most frequent first."""
        sql = """
            SELECT grouped.reason, grouped.tasks, tasks.id, tasks.detail, task_bodies.body FROM (
                SELECT reason, count(*) AS tasks, max(seq) AS seq FROM (
                    SELECT reason, seq FROM tasks
                    WHERE job = (SELECT n FROM jobs WHERE id = :job) AND status = 'failed'
                    ORDER BY reason, seq LIMIT :limit) capped
                GROUP BY reason) grouped
            JOIN tasks ON tasks.seq = grouped.seq JOIN task_bodies ON task_bodies.seq = grouped.seq
            ORDER BY grouped.tasks DESC, grouped.reason
        """
        return [
            FailureSummary(
                reason=row.reason or Status.FAILED.value,
                tasks=row.tasks,
                example=row.id,
                url=_name_task(row.id, orjson.loads(row.body)),
                detail=row.detail or "",
            )
            for row in self._database.rows(sql, job=job, limit=MAX_COUNT)
        ]

    def sites_of(self, job: JobId) -> list[HostBacklog]:
        """Return the hosts that a job is waiting for, largest backlog first.

        Tasks that are delayed or queued behind another job may be undercounted.
        """
        sql = """
            SELECT hosts.host, hosts.rate_per_s, tasks.id AS task, ready_count AS tasks FROM (
                SELECT host, head_seq, ready_count, (SELECT job FROM tasks WHERE seq = head_seq) AS job FROM lanes
                WHERE head_seq >= (SELECT min(seq) FROM tasks WHERE job = (SELECT n FROM jobs WHERE id = :job))
                ORDER BY head_seq LIMIT :window) heads
            JOIN tasks ON tasks.seq = head_seq JOIN hosts ON hosts.n = heads.host
            WHERE heads.job = (SELECT n FROM jobs WHERE id = :job) LIMIT :sites
        """
        unfinished_sql = """
            SELECT CAST(coalesce(sum(tasks), 0) AS BIGINT) AS tasks FROM job_counts
            WHERE job = (SELECT n FROM jobs WHERE id = :job) AND status IN ('pending', 'waiting', 'active')
        """
        max_count = min(MAX_COUNT, self._database.row(unfinished_sql, job=job).tasks)
        sites: dict[str, HostBacklog] = {}
        for row in self._database.rows(sql, job=job, window=TASK_SAMPLE, sites=MAX_SITES):
            tasks = row.tasks + (sites[row.host].tasks if row.host in sites else 0)  # one queue per set of requirements
            sites[row.host] = HostBacklog(**row._asdict() | {"tasks": min(max_count, tasks)})
        sql = """
            SELECT hosts.host, hosts.rate_per_s, min(capped.id) AS task, count(*) AS tasks FROM (
                SELECT id, lane FROM (
                    SELECT id, lane, job FROM tasks WHERE status = 'waiting' ORDER BY wake_at LIMIT :window) soon
                WHERE job = (SELECT n FROM jobs WHERE id = :job)
                UNION SELECT id, lane FROM (
                    SELECT id, lane, status FROM tasks WHERE job = (SELECT n FROM jobs WHERE id = :job)
                    ORDER BY seq DESC LIMIT :window) latest
                WHERE status IN ('pending', 'waiting')) capped
            JOIN lanes ON lanes.n = capped.lane JOIN hosts ON hosts.n = lanes.host
            GROUP BY hosts.host, hosts.rate_per_s
        """
        for row in self._database.rows(sql, job=job, window=TASK_SAMPLE):
            sites.setdefault(row.host, HostBacklog(**row._asdict()))
        return sorted(sites.values(), key=lambda site: (-site.tasks, site.host))

    def slowest_sites(self, jobs: Iterable[JobId]) -> dict[JobId, float]:
        """Return each job's minimum remaining time, based on the host queues that are oldest or open last."""
        sql = """
            SELECT jobs.id AS job, max(CASE WHEN ready_count < :limit THEN ready_count ELSE :limit END / rate_per_s)
                AS lasts_s
            FROM (
                SELECT host, ready_count, (SELECT job FROM tasks WHERE seq = head_seq) AS job FROM lanes WHERE n IN (
                    SELECT n FROM (
                        SELECT n FROM lanes WHERE head_seq IS NOT NULL ORDER BY head_seq LIMIT :window) oldest
                    UNION SELECT n FROM (
                        SELECT n FROM lanes WHERE opens_at IS NOT NULL ORDER BY opens_at DESC LIMIT :window) closed)
            ) heads JOIN hosts ON hosts.n = heads.host JOIN jobs ON jobs.n = heads.job
            WHERE rate_per_s > 0 AND jobs.id IN (SELECT value FROM json_each(:jobs)) GROUP BY jobs.id
        """
        rows = self._database.rows(sql, jobs=list(jobs), limit=MAX_COUNT, window=TASK_SAMPLE)
        return {row.job: row.lasts_s for row in rows}

    def counts(self) -> dict[Status, int]:
        """Return the number of tasks in each status, from the stored totals."""
        rows = self._database.rows("SELECT status, tasks FROM status_counts")
        return {**dict.fromkeys(Status, 0), **{Status(row.status): row.tasks for row in rows}}
