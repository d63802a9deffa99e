"""Reads of jobs: how far they are, and what their crawls met."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import attrs
import orjson

from rendezvous.ledger.db.reading import PAGE_MOST, numbers_of
from rendezvous.ledger.readers.hosts import COUNTED
from rendezvous.ledger.readers.runs import RunReader
from swarm.forecast import Sample
from swarm.model import TERMINAL, JobId, Settle, Status, TaskId
from swarm.wire import MAX_INT, JobView, Page

__all__ = ["JOBS_LOOKED_AT", "STEP_S", "FailedFor", "JobReader", "SiteLeft", "slowest_s"]

MOST_SITES: Final = 100
#: … of each job, where many are listed.
SITES_LISTED: Final = 20
#: So many tasks are looked at for those that stand behind another job's, or wait.
LOOKED_AT: Final = 1_000
#: Between two samples of a running job, seconds (``progress``).
STEP_S: Final = 10.0
#: Jobs that are looked at for those that run: a swarm may have one for each of its tasks.
JOBS_LOOKED_AT: Final = 100_000


@attrs.frozen(kw_only=True)
class FailedFor:
    """How many tasks of a job failed for a reason, up to ``COUNTED``; the latest of them, its URL and detail."""

    reason: str
    tasks: int
    example: TaskId
    url: str
    detail: str


@attrs.frozen(kw_only=True)
class SiteLeft:
    """How many tasks of a site are ready, up to ``COUNTED``; the next of them, and the site's pace."""

    host: str
    tasks: int
    task: TaskId
    rate_per_s: float

    @property
    def lasts_s(self) -> float:
        """How long they take at least, seconds."""
        return self.tasks / self.rate_per_s if self.rate_per_s else 0.0


def slowest_s(sites: Iterable[SiteLeft]) -> float:
    """How long the slowest site needs at least, seconds."""
    return max((site.lasts_s for site in sites), default=0.0)


class JobReader(RunReader):
    """Jobs, their counts and their crawls."""

    def job(self, job: JobId, owner: str | None = None) -> JobView | None:
        """How far a job is; None where it doesn't exist or isn't the owner's."""
        row = self._database.row("SELECT n, owner FROM jobs WHERE id = :job", job=job)
        return None if row is None or owner not in (None, row.owner) else self._jobs([row.n])[row.n]

    def has_job(self, job: JobId, owner: str | None = None) -> bool:
        """Whether there is such a job, of this owner."""
        row = self._database.row("SELECT owner FROM jobs WHERE id = :job", job=job)
        return row is not None and owner in (None, row.owner)

    def jobs(self, owner: str | None = None, cursor: str | None = None, limit: int = 100) -> Page:
        """Jobs, newest first.

        Raises:
            MalformedInput: the cursor isn't one of ours.
        """
        before = MAX_INT if cursor is None else numbers_of(cursor, 1)[0]
        limit = min(limit, PAGE_MOST)
        if owner is None:
            sql = "SELECT n FROM jobs WHERE n < :before ORDER BY n DESC LIMIT :most"
            found = self._database.rows(sql, before=before, most=limit + 1)
        else:
            sql = "SELECT n FROM jobs WHERE owner = :owner AND n < :before ORDER BY n DESC LIMIT :most"
            found = self._database.rows(sql, owner=owner, before=before, most=limit + 1)
        more = str(found[limit - 1].n) if len(found) > limit else None
        return Page(items=tuple(self._jobs([row.n for row in found[:limit]]).values()), next=more)

    def running_jobs(self, limit: int) -> list[JobView]:
        """Jobs with tasks that haven't ended, newest first: of the latest ``JOBS_LOOKED_AT``, and what is held."""
        sql = """
            SELECT n FROM jobs
            WHERE n IN (
                SELECT job FROM (
                    SELECT DISTINCT job FROM job_counts
                    WHERE job > (SELECT max(n) FROM jobs) - :looked_at AND tasks > 0
                        AND status IN ('pending', 'waiting', 'active')
                    ORDER BY job DESC LIMIT :most) latest
                UNION SELECT job FROM tasks WHERE status = 'active')
            ORDER BY n DESC LIMIT :most
        """
        found = self._database.rows(sql, looked_at=JOBS_LOOKED_AT, most=limit)
        return list(self._jobs([row.n for row in found]).values())

    def running(self) -> int:
        """How many jobs have tasks that haven't ended, among those that ``running_jobs`` looks at."""
        sql = """
            SELECT count(*) AS jobs FROM (
                SELECT job FROM job_counts WHERE job > (SELECT max(n) FROM jobs) - :looked_at
                    AND tasks > 0 AND status IN ('pending', 'waiting', 'active')
                UNION SELECT job FROM tasks WHERE status = 'active') running
        """
        return int(self._database.row(sql, looked_at=JOBS_LOOKED_AT).jobs)

    def _jobs(self, numbers: Iterable[int]) -> dict[int, JobView]:
        """Jobs by their numbers, in this order, with how many tasks each has in which status; kept, not counted."""
        counts: dict[int, dict[str, int]] = {number: {} for number in numbers}
        wanted = list(counts)
        sql = """
            SELECT job, status, tasks FROM job_counts
            WHERE tasks > 0 AND job IN (SELECT value FROM json_each(:jobs))
        """
        for row in self._database.rows(sql, jobs=wanted):
            counts[row.job][row.status] = row.tasks
        sql = """
            SELECT n, id, owner, name, created_at, settle, acceptance FROM jobs
            WHERE n IN (SELECT value FROM json_each(:jobs))
        """
        jobs = {row.n: row for row in self._database.rows(sql, jobs=wanted)}
        crawls, warnings = self._crawls_of(counts), self._warnings_of(counts)
        return {
            number: JobView(
                id=jobs[number].id,
                owner=jobs[number].owner,
                created_at=jobs[number].created_at,
                total=sum(tasks.values()),
                counts=tasks,
                done=tasks.keys() <= TERMINAL and not (number in crawls and crawls[number].looks_back),
                name=jobs[number].name,
                settle=Settle(jobs[number].settle or Settle.TASK),
                crawl=crawls.get(number),
                warnings=warnings.get(number, ()),
                acceptance=jobs[number].acceptance or "trust",
            )
            for number, tasks in counts.items()
        }

    def samples(self, view: JobView, *, now: float) -> list[Sample]:
        """How far a job was since it was made, and how far it is.

        Args:
            view: the job, as it was just read.
            now: ledger time, seconds.
        """
        sql = """
            SELECT at, ended, total, failed FROM jobs JOIN job_samples ON job_samples.job = jobs.n
            WHERE jobs.id = :job ORDER BY job_samples.n
        """
        samples = [Sample(*row) for row in self._database.rows(sql, job=view.id)]
        samples.insert(0, Sample(view.created_at, 0, samples[0].total if samples else view.total))
        ended = sum(view.counts.get(status, 0) for status in TERMINAL)
        latest = Sample(now, ended, view.total, view.counts.get(Status.FAILED, 0))
        if not view.done:
            samples.append(latest)
        elif latest[1:] != samples[-1][1:]:  # its root ended before the next sample was due
            samples.append(latest._replace(at=min(now, samples[-1].at + STEP_S)))
        return samples

    def failures(self, job: JobId) -> list[FailedFor]:
        """For which reasons tasks of a job failed, the most frequent one first."""
        sql = """
            SELECT found.reason, found.tasks, tasks.id, tasks.detail, task_bodies.body FROM (
                SELECT reason, count(*) AS tasks, max(seq) AS seq FROM (
                    SELECT reason, seq FROM tasks
                    WHERE job = (SELECT n FROM jobs WHERE id = :job) AND status = 'failed'
                    ORDER BY reason, seq LIMIT :most) few
                GROUP BY reason) found
            JOIN tasks ON tasks.seq = found.seq JOIN task_bodies ON task_bodies.seq = found.seq
            ORDER BY found.tasks DESC, found.reason
        """
        return [
            FailedFor(
                reason=row.reason or Status.FAILED.value,
                tasks=row.tasks,
                example=row.id,
                url=orjson.loads(row.body)["urls"][0],
                detail=row.detail or "",
            )
            for row in self._database.rows(sql, job=job, most=COUNTED)
        ]

    def sites_of(self, job: JobId) -> list[SiteLeft]:
        """The sites that a job waits for, that with most tasks first.

        Where another job comes first, or a task is to be tried again later, not all of them may be counted.
        """
        sql = """
            SELECT hosts.host, hosts.rate_per_s, tasks.id AS task, (
                SELECT count(*) FROM (
                    SELECT 1 FROM tasks ready WHERE ready.lane = lanes.n AND ready.status = 'pending' LIMIT :most
                ) few) AS tasks
            FROM lanes JOIN tasks ON tasks.seq = lanes.head_seq JOIN hosts ON hosts.n = lanes.host
            WHERE lanes.head_seq IS NOT NULL AND tasks.job = (SELECT n FROM jobs WHERE id = :job) LIMIT :sites
        """
        live = """
            SELECT CAST(coalesce(sum(tasks), 0) AS BIGINT) AS tasks FROM job_counts
            WHERE job = (SELECT n FROM jobs WHERE id = :job) AND status IN ('pending', 'waiting', 'active')
        """
        most = min(COUNTED, self._database.row(live, job=job).tasks)
        sites: dict[str, SiteLeft] = {}
        for row in self._database.rows(sql, job=job, most=most, sites=MOST_SITES):
            site = SiteLeft(**row._asdict())
            if site.host in sites:  # its tasks ask for different workers
                site = attrs.evolve(site, tasks=min(most, site.tasks + sites[site.host].tasks))
            sites[site.host] = site
        sql = """
            SELECT hosts.host, hosts.rate_per_s, min(few.id) AS task, count(*) AS tasks FROM (
                SELECT id, lane FROM (
                    SELECT id, lane, job FROM tasks WHERE status = 'waiting' ORDER BY wake_at LIMIT :some) soon
                WHERE job = (SELECT n FROM jobs WHERE id = :job)
                UNION SELECT id, lane FROM (
                    SELECT id, lane, status FROM tasks WHERE job = (SELECT n FROM jobs WHERE id = :job)
                    ORDER BY seq DESC LIMIT :some) latest
                WHERE status IN ('pending', 'waiting')) few
            JOIN lanes ON lanes.n = few.lane JOIN hosts ON hosts.n = lanes.host
            GROUP BY hosts.host, hosts.rate_per_s
        """
        for row in self._database.rows(sql, job=job, some=LOOKED_AT):
            sites.setdefault(row.host, SiteLeft(**row._asdict()))
        return sorted(sites.values(), key=lambda site: (-site.tasks, site.host))

    def slowest_sites(self, jobs: Iterable[JobId]) -> dict[JobId, float]:
        """How long the slowest site of each of these jobs needs at least, of the ``SITES_LISTED`` that open last."""
        sql = """
            SELECT job, max(tasks / rate_per_s) AS lasts_s FROM (
                SELECT heads.job, hosts.rate_per_s, (
                    SELECT count(*) FROM (
                        SELECT 1 FROM tasks ready WHERE ready.lane = heads.n AND ready.status = 'pending' LIMIT :most
                    ) few) AS tasks
                FROM (
                    SELECT lanes.n, lanes.host, jobs.id AS job, row_number() OVER (
                        PARTITION BY jobs.id ORDER BY coalesce(lanes.opens_at, 0) DESC) AS place
                    FROM lanes JOIN tasks ON tasks.seq = lanes.head_seq JOIN jobs ON jobs.n = tasks.job
                    WHERE lanes.head_seq IS NOT NULL AND jobs.id IN (SELECT value FROM json_each(:jobs))
                ) heads JOIN hosts ON hosts.n = heads.host
                WHERE place <= :sites AND hosts.rate_per_s > 0
            ) sites GROUP BY job
        """
        found = self._database.rows(sql, jobs=list(jobs), most=COUNTED, sites=SITES_LISTED)
        return {row.job: row.lasts_s for row in found}

    def counts(self) -> dict[Status, int]:
        """How many tasks there are in each status; kept, not counted."""
        found = self._database.rows("SELECT status, tasks FROM status_counts")
        return {**dict.fromkeys(Status, 0), **{Status(row.status): row.tasks for row in found}}
