"""Queries for job deletion and retention."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from rendezvous.errors import job_not_found
from rendezvous.ledger.db.reading import MAX_PAGE_SIZE
from rendezvous.ledger.jobs.deletion import DeletedJob, DeleteJob
from rendezvous.ledger.readers.schedules import ScheduleReader
from swarm.model import JobId, Refusal, RefusalCode, TaskId
from swarm.wire import JobView
from swarm.wire.jobs import DeletedJobs

#: The number of deleted jobs that can share one garbage collection.
MAX_DELETED_JOBS: Final = 10_000


class DeletionReader(ScheduleReader):
    """The deletion queries of the ledger reader."""

    def prepare_deletion(self, job: JobId, owner: str | None, *, who: str, why: str, now: float) -> DeleteJob | Refusal:
        """Return the operation that deletes a job, or the reason that the job must stay.

        These checks scan the job's tasks, so they run outside the write lock.
        """
        changed_at = self.find_last_change(job)
        view = self.job(job, owner)
        if view is None:
            return job_not_found(job)
        if not view.done:
            reason = f"has not finished; to stop it, run: swarm cancel {job}"
        elif schedule := self._find_undelivered_schedule(job):
            reason = f"has not been written to its schedule's output yet; see: swarm schedule show {schedule}"
        elif schedule := self._find_dependent_schedule(view):
            reason = (
                f"is the latest run or the baseline of the schedule {schedule}; "
                f"to release it, run: swarm schedule remove {schedule}"
            )
        elif task := self._find_open_payment(job, now=now):
            reason = f"has open payments, such as for task {task}; try again once they are paid or refunded"
        else:
            return DeleteJob(job=job, changed_at=changed_at, who=who, why=why)
        return Refusal(RefusalCode.WRONG_STATUS, f"job {job} {reason}")

    def _find_dependent_schedule(self, job: JobView) -> str | None:
        """Return the name of a schedule that ran this job last, or will compare its next run with it."""
        sql = """
            SELECT schedules.n, schedules.name, jobs.id AS last_run, jobs.name AS run_name
            FROM schedules LEFT JOIN jobs ON jobs.n = schedules.job WHERE schedules.owner = :owner
        """
        for schedule in self._database.rows(sql, owner=job.owner):
            if job.crawl is None:
                is_named_baseline, is_same_series = False, job.name is not None and job.name == schedule.run_name
            else:
                submission = self.first_submission(schedule.n)
                rules = submission.crawl if submission else None
                is_named_baseline = rules is not None and rules.since == job.id
                is_same_series = rules is not None and set(rules.start) == set(job.crawl.rules.start)
            is_last_good_run = is_same_series and any(
                application.is_baseline(self, job.id) for application in self.hooks
            )
            if schedule.last_run == job.id or is_named_baseline or is_last_good_run:
                return str(schedule.name)
        return None

    def _find_open_payment(self, job: JobId, *, now: float) -> str | None:
        """Return a task whose escrow is unsettled, or that was cancelled while its worker can still earn the reward."""
        sql = """
            SELECT id FROM tasks
            WHERE job = (SELECT n FROM jobs WHERE id = :job) AND reward_wei <> '0' AND (
                status = 'cancelled' AND lease_until > :now OR id IN (
                    SELECT task FROM intents WHERE slot = 'settle' AND state IN ('queued', 'signed', 'parked')))
            LIMIT 1
        """
        row = self._database.row(sql, job=job, now=now)
        return None if row is None else row.id

    def find_oldest_lease(self, *, now: float, ignore: Iterable[TaskId] = ()) -> float:
        """Return the start of the oldest lease that can still deliver a result, or ``now`` if there is none."""
        sql = """
            SELECT min(granted_at) AS at FROM tasks
            WHERE status = 'active' AND NOT id IN (SELECT value FROM json_each(:tasks))
            UNION ALL SELECT min(granted_at) FROM tasks
            WHERE status = 'cancelled' AND reward_wei <> '0' AND lease_until > :now
                AND job IN (SELECT job FROM job_counts WHERE status = 'cancelled' AND tasks > 0)
        """
        rows = self._database.rows(sql, now=now, tasks=list(ignore))
        return min([now, *(float(row.at) for row in rows if row.at is not None)])

    def list_idle_jobs(self, *, before: float, after: int, drop_ins_only: bool = False) -> dict[int, JobId]:
        """Return a page of the jobs numbered above ``after`` that were last changed or used before ``before``."""
        sql = """
            SELECT n, id FROM jobs WHERE n > :after AND created_at < :before AND NOT EXISTS (
                SELECT 1 FROM job_counts WHERE job = n AND changed_at >= :before)
                AND coalesce(seen_at, 0) < :before AND coalesce(interrupted_at, 0) < :before
                AND coalesce(is_drop_in, 0) >= :drop_ins
            ORDER BY n LIMIT :limit
        """
        return dict(
            self._database.rows(sql, before=before, after=after, drop_ins=int(drop_ins_only), limit=MAX_PAGE_SIZE)
        )

    def list_deletions(self, cursor: int) -> DeletedJobs:
        """Return a page of the audit log's deletions. A job that a restored ledger merely lacks is not among them."""
        sql = "SELECT n, subject FROM acts WHERE n > :cursor AND act = 'deleted' ORDER BY n LIMIT :limit"
        rows = self._database.rows(sql, cursor=cursor, limit=MAX_PAGE_SIZE)
        return DeletedJobs(tuple(row.subject.removeprefix("job ") for row in rows), rows[-1].n if rows else cursor)

    def list_deleted_jobs(self) -> list[DeletedJob]:
        """Return the oldest deleted jobs that still occupy disk space."""
        sql = "SELECT n, id, finished_at FROM deleted_jobs ORDER BY n LIMIT :limit"
        return [DeletedJob(**row._asdict()) for row in self._database.rows(sql, limit=MAX_DELETED_JOBS)]

    def is_being_deleted(self, job: JobId, owner: str | None) -> bool:
        """Return whether a job was deleted and still occupies disk space."""
        row = self._database.row("SELECT owner FROM deleted_jobs WHERE id = :job", job=job)
        return row is not None and owner in (None, row.owner)
