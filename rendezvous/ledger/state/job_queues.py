"""The queues of tasks without URLs, which each job has to itself, and the cores that those jobs hold.

A job's queues (``lanes``) are ordered by its *turn*: the time at which it was last served, or else created. They are
closed while the job is at its ``max_running``, like those of a host without tokens. The scheduler therefore reads only
the jobs that have waited longest, and those that hold cores. ``policy.shares`` chooses between them.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from functools import cached_property
from operator import attrgetter
from typing import Final

import attrs

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.policy.eligibility import Requirements
from rendezvous.ledger.policy.rate_limit import FOREVER
from rendezvous.ledger.policy.shares import Holding
from rendezvous.ledger.state.context import TransactionContext
from swarm.model import JobId

DAY_S: Final = 86_400
#: The period for which core time is kept and shown.
USAGE_DAYS: Final = 30

_JOBS: Final = Sql("""
    SELECT jobs.owner, coalesce(requesters.turn_s, 0), max_cores, n, jobs.id, coalesce(jobs.turn_s, created_at),
        jobs.turn_s IS NULL, max_running,
        coalesce((SELECT tasks FROM job_counts WHERE job = n AND status = 'active'), 0)
    FROM json_each(:numbers) AS j JOIN jobs ON jobs.n = j.value LEFT JOIN requesters ON requesters.owner = jobs.owner
""")
_HOLDINGS: Final = Sql("""
    SELECT worker, job, is_call, cores, leased, since, first_s, start_s, call_s, waited_s
    FROM json_each(:workers) AS j JOIN holdings ON holdings.worker = j.value
""")
_TOTALS: Final = Sql("""
    SELECT job, (SELECT owner FROM jobs WHERE n = job), is_call, sum(cores) FROM holdings GROUP BY job, is_call
""")
_SAVE_HOLDING: Final = Sql("""
    INSERT INTO holdings (worker, job, is_call, cores, leased, since, first_s, start_s, call_s, waited_s)
    VALUES (:worker, :job, :is_call, :cores, :leased, :since, :first_s, :start_s, :call_s, :waited_s)
    ON CONFLICT (worker, job, is_call) DO UPDATE SET cores = excluded.cores, leased = excluded.leased,
        since = excluded.since, first_s = excluded.first_s, start_s = excluded.start_s, call_s = excluded.call_s,
        waited_s = excluded.waited_s
""")
_get_columns: Final = attrgetter(*_SAVE_HOLDING.names)
_DELETE_HOLDING: Final = Sql("DELETE FROM holdings WHERE worker = :worker AND job = :job AND is_call = :is_call")
_ADD_USAGE: Final = Sql("""
    INSERT INTO core_usage (day, owner, worker, used_s) VALUES (:day, :owner, :worker, :used_s)
    ON CONFLICT (day, owner, worker) DO UPDATE SET used_s = core_usage.used_s + excluded.used_s
""")
_UPDATE_JOB: Final = Sql("UPDATE jobs SET turn_s = :turn_s WHERE jobs.n = :n")
_SAVE_REQUESTER: Final = Sql("""
    INSERT INTO requesters (owner, turn_s) VALUES (:owner, :turn_s)
    ON CONFLICT (owner) DO UPDATE SET turn_s = excluded.turn_s
""")
_UPDATE_QUEUES: Final = Sql("""
    UPDATE lanes SET turn_s = :turn_s, opens_at = :opens_at WHERE lanes.host = :host AND lanes.job = :job
""")


@attrs.define(eq=False)
class RequesterState:
    name: str
    turn_s: float
    max_cores: int | None


@attrs.define(eq=False)
class JobState:
    """A job within one transaction. ``running`` includes the tasks that the scheduler has just picked.

    Args:
        is_new: it has never been served.
        is_closed: its queues are closed in the database.
        was_reopened: this transaction has opened them, and the job is still below its limit.
        was_served: this transaction has started or ended one of its tasks.
    """

    requester: RequesterState
    n: int
    id: JobId
    turn_s: float
    is_new: bool
    max_running: int | None
    running: int
    is_closed: bool = False
    was_reopened: bool = False
    was_served: bool = False

    @property
    def is_full(self) -> bool:
        """True if the job may not start another task."""
        return self.max_running is not None and self.running >= self.max_running

    @property
    def opens_at(self) -> float | None:
        """The value of that column in the job's queues."""
        return FOREVER if self.is_closed else None


@attrs.define(eq=False, kw_only=True)
class HoldingState(Holding):
    """A row of ``holdings``. Plugins' tasks need no process, so they are counted apart from calls."""

    worker: int
    job: int
    is_call: int
    #: Its cores before this transaction.
    stored_cores: int = 0
    is_changed: bool = False


class JobQueues:
    """A per-transaction cache of jobs, their requesters and their holdings.

    Args:
        tx: the owning transaction.
        find_host: returns the number of ``NO_HOST``.
    """

    def __init__(self, tx: TransactionContext, find_host: Callable[[], int]) -> None:
        self._tx: Final = tx
        self._find_host: Final = find_host
        self._requesters: Final[dict[str, RequesterState]] = {}
        self._jobs: Final[dict[int, JobState]] = {}
        self._holdings: Final[dict[int, dict[tuple[int, int], HoldingState]]] = {}
        #: The changes to ``_stored_totals``.
        self._gains: Final[Counter[tuple[int | str, int]]] = Counter()
        self._used_s: Final[defaultdict[tuple[str, int], float]] = defaultdict(float)

    def load(self, numbers: Iterable[int]) -> None:
        """Read several jobs in one statement."""
        missing = [number for number in set(numbers) if number not in self._jobs]
        if not missing:
            return
        for owner, turn_s, max_cores, *columns in self._tx.db.rows(_JOBS, numbers=missing):
            job = JobState(self._requesters.setdefault(owner, RequesterState(owner, turn_s, max_cores)), *columns)
            job.is_closed = job.is_full
            self._jobs[job.n] = job

    def get(self, number: int) -> JobState:
        if number not in self._jobs:
            self.load([number])
        return self._jobs[number]

    def find(self, row: TaskRow) -> JobState | None:
        """Return a task's job, unless the task is in a shared queue."""
        return self.get(row.queue_job) if row.queue_job else None

    def get_holdings(self, worker: int) -> dict[tuple[int, int], HoldingState]:
        """Return a worker's holdings by (job, is_call). Those of the transaction's other workers are read too."""
        if worker not in self._holdings:
            missing = {worker, *self._tx.list_loaded_workers()} - self._holdings.keys()
            self._holdings.update((number, {}) for number in missing)
            for number, job, is_call, *columns in self._tx.db.rows(_HOLDINGS, workers=list(missing)):
                holding = HoldingState(*columns, worker=number, job=job, is_call=is_call, stored_cores=columns[0])
                self._holdings[number][job, is_call] = holding
        return self._holdings[worker]

    @cached_property
    def _stored_totals(self) -> Counter[tuple[int | str, int]]:
        totals: Counter[tuple[int | str, int]] = Counter()
        for job, owner, is_call, cores in self._tx.db.rows(_TOTALS):
            totals.update({(job, is_call): cores, (owner, is_call): cores})
        return totals

    def count_cores(self, party: int | str, *, is_call: bool) -> int:
        """Return the cores held on all workers by the job with this number, or the requester with this name."""
        return self._stored_totals[party, is_call] + self._gains[party, is_call]

    def list_holding_jobs(self) -> list[int]:
        return list({party for party, _ in self._stored_totals if isinstance(party, int)})

    def exceeds_core_limit(self, job: JobState, requirements: Requirements) -> bool:
        """Return whether another task would take its requester beyond the operator's limit."""
        requester = job.requester
        if requester.max_cores is None or not requirements.rules.uses_process:
            return False
        return self.count_cores(requester.name, is_call=True) + requirements.cores > requester.max_cores

    def resize(self, holding: HoldingState, cores: int) -> None:
        if cores != holding.cores:
            for party in (holding.job, self.get(holding.job).requester.name):
                self._gains[party, holding.is_call] += cores - holding.cores
            holding.cores, holding.is_changed = cores, True

    def start_task(self, job: JobState, worker: int, requirements: Requirements, *, is_prefetched: bool) -> None:
        """Count a task that is being granted. A prefetched one waits for a core that its job already holds."""
        holding = self._count_task(job, worker, requirements, 1)
        if is_prefetched:
            return
        self.resize(holding, holding.cores + requirements.cores)
        if holding.cores > holding.stored_cores:
            previous = (other for other in self._holdings[worker].values() if other.cores < other.stored_cores)
            holding.since = self._tx.now
            holding.waited_s = max((other.owed_s for other in previous), default=0.0)

    def undo_start(self, row: TaskRow, worker: int) -> None:
        self._count_task(self.get(row.job), worker, row.requirements, -1)

    def end_task(self, row: TaskRow, *, has_started: bool) -> None:
        """Count a lease that has ended. Its core stays with the job until the scheduler or ``finish`` frees it."""
        now, worker, requirements = self._tx.now, row.worker or 0, row.requirements
        granted_at = row.granted_at or now
        if row.ran_s is not None:
            row.ran_s = min(row.ran_s, now - granted_at)
        holding = self._count_task(self.get(row.job), worker, requirements, -1)
        holding.record_end(granted_at=granted_at, ran_s=row.ran_s, now=now)
        # Without a report, only as many calls can have run as the job had cores.
        if holding.is_call and (row.ran_s is not None or (has_started and holding.leased < holding.cores)):
            self._used_s[row.owner, worker] += requirements.cores * holding.call_s

    def _count_task(self, job: JobState, worker: int, requirements: Requirements, count: int) -> HoldingState:
        job.running += count
        job.turn_s = job.requester.turn_s = self._tx.now
        job.is_new, job.was_served = False, True
        holdings, is_call = self.get_holdings(worker), int(requirements.rules.uses_process)
        holding = holdings.get((job.n, is_call))
        if holding is None:
            holding = holdings[job.n, is_call] = HoldingState(worker=worker, job=job.n, is_call=is_call)
        holding.leased = max(0, holding.leased + count * requirements.cores)
        holding.is_changed = True
        return holding

    def write(self) -> None:
        """Close the queues of the jobs that have reached their limits, and open those of the others."""
        for job in self._jobs.values():
            if job.is_closed != job.is_full:
                job.is_closed = job.is_full
                job.was_reopened = not job.is_full
                self._tx.db.write_together({_UPDATE_QUEUES: [(job.turn_s, job.opens_at, self._find_host(), job.n)]})

    def finish(self) -> None:
        """Save the changes. Reopened queues are marked as due, so that the root wakes a worker for them."""
        if not self._holdings:
            return
        now = self._tx.now
        jobs = [job for job in self._jobs.values() if job.was_served]
        self._tx.db.write_together(
            {
                _UPDATE_JOB: [(now, job.n) for job in jobs],
                _UPDATE_QUEUES: [
                    (now, now if job.was_reopened else job.opens_at, self._find_host(), job.n) for job in jobs
                ],
                _SAVE_REQUESTER: list({(job.requester.name, now) for job in jobs}),
                _ADD_USAGE: [(int(now // DAY_S), *key, used_s) for key, used_s in self._used_s.items()],
            }
        )
        changed = [one for holdings in self._holdings.values() for one in holdings.values() if one.is_changed]
        self._save_holdings(changed)

    def _save_holdings(self, holdings: list[HoldingState]) -> None:
        for holding in holdings:
            holding.cores = min(holding.cores, holding.leased)
            if not holding.leased:
                self._tx.db.write(_DELETE_HOLDING, [attrs.asdict(holding, recurse=False)])
        self._tx.db.write_together({_SAVE_HOLDING: [_get_columns(holding) for holding in holdings if holding.leased]})
