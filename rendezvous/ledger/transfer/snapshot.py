"""The reading of jobs for an export.

Each job is read in one transaction. Otherwise a page could be exported as finished, without the links that it added.
"""

from __future__ import annotations

import heapq
from collections.abc import Generator, Iterator
from operator import attrgetter
from typing import Any, Final, NamedTuple, TypeVar

import orjson

from rendezvous.ledger.db.reading import Select
from rendezvous.ledger.hooks import transfer_row
from rendezvous.ledger.models.rows import decode_requirements
from rendezvous.ledger.models.views import export_task, unpack
from rendezvous.ledger.policy.pauses import THE_IMPORT
from rendezvous.ledger.reader import LedgerReader
from rendezvous.ledger.space import THE_STORE
from rendezvous.ledger.tasks.batches import AWAITS_BATCH
from rendezvous.ledger.transfer.format import (
    BULK_ROWS,
    SIZE_QUERIES,
    BulkRow,
    CrawlRow,
    JobRow,
    JobState,
    Omission,
    PauseRow,
    Progress,
    RepairRow,
    Row,
    State,
    WarningRow,
)
from swarm.wire.tasks import MAX_EXPIRY_S

_RowT = TypeVar("_RowT", bound=Row)

_UNFINISHED_JOBS: Final = f"""
    SELECT n, rules FROM jobs LEFT JOIN crawls ON crawls.job = n
    WHERE n > :after AND (is_open = 1 OR asked_to IS NOT NULL OR {AWAITS_BATCH} OR EXISTS (
        SELECT 1 FROM job_counts WHERE job = n AND tasks > 0 AND status IN ('pending', 'waiting', 'active')))
    ORDER BY n LIMIT :limit
"""  # noqa: S608 -- constants
_JOB_NUMBER: Final = "SELECT n FROM jobs WHERE id = :id"
_LAST_CHANGE: Final = "SELECT coalesce(max(changed_at), 0) FROM job_counts WHERE job = :job"
_TASKS: Final = """
    SELECT tasks.*, jobs.id AS job_id, owner, demands.key, body, dedupe, dedupe_ttl_s, report FROM tasks
    JOIN task_bodies ON task_bodies.seq = tasks.seq JOIN jobs ON jobs.n = tasks.job
    JOIN lanes ON lanes.n = tasks.lane JOIN demands ON demands.n = lanes.demand
    WHERE tasks.job = :job ORDER BY tasks.seq
"""
_ARCHIVED: Final = "SELECT record FROM archive WHERE job = :job ORDER BY seq"
_REPAIRED: Final = "SELECT original, result FROM repaired_results WHERE job = :job"
_BUDGET: Final = "SELECT owner, budget_wei, extra_wei, spent_wei FROM budgets WHERE job = :job"
#: The charges that no worker has earned: those of unfinished tasks, and those whose refunds are not final yet.
_UNEARNED: Final = """
    SELECT amount_wei, count(*) FROM tasks JOIN charges ON charges.task = tasks.id AND charges.job = tasks.job
    WHERE tasks.job = :job AND returned_at IS NULL AND (
        status IN ('pending', 'waiting', 'active') AND generation = funding_generation
        OR EXISTS (SELECT 1 FROM intents
            WHERE slot = 'settle' AND key = charges.task || ':' || charges.generation AND kind = 'fail')
        OR EXISTS (SELECT 1 FROM held_payments AS held
            WHERE held.task = charges.task AND held.generation = charges.generation AND held.result IS NULL))
    GROUP BY amount_wei
"""
_OMISSIONS: Final = {
    Omission.REQUEST: "SELECT 1 FROM job_requests WHERE job = :job LIMIT 1",
    Omission.COOKIES: "SELECT 1 FROM job_cookies WHERE job = :job AND digest = '' LIMIT 1",
    Omission.SCHEDULE: "SELECT 1 FROM schedule_runs WHERE job = :job LIMIT 1",
    Omission.UNSUBMITTED: f"""
        SELECT 1 FROM schedules WHERE job = :job AND part IS NOT NULL
        UNION ALL SELECT 1 FROM deliveries WHERE job = :job AND is_truncated = 1
        UNION ALL SELECT 1 FROM jobs WHERE n = :job AND {AWAITS_BATCH}
    """,  # noqa: S608 -- constants
    Omission.PROGRAM: "SELECT 1 FROM jobs WHERE n = :job AND is_open = 1",
    Omission.PREPAID: """
        SELECT 1 FROM recovered_payments AS paid WHERE job = (SELECT id FROM jobs WHERE n = :job) AND NOT EXISTS (
            SELECT 1 FROM tasks WHERE id = paid.task AND status IN ('completed', 'failed', 'cancelled')) LIMIT 1
    """,
    # The job has rewards left to pay, and is running. Revisits inherit a reward, and the store ends its own pauses.
    Omission.PROGRESS: f"""
        SELECT 1 FROM tasks WHERE job = :job AND reward_wei != '0'
            AND (status IN ('pending', 'waiting', 'active')
                OR EXISTS (SELECT 1 FROM crawls WHERE job = :job AND asked_to IS NOT NULL))
            AND (status = 'active' OR NOT EXISTS (
                SELECT 1 FROM pauses WHERE resumed_to IS NULL AND who != '{THE_STORE}'
                    AND (scope = 'swarm' OR scope = 'job' AND name = (SELECT id FROM jobs WHERE n = :job))))
        LIMIT 1
    """,  # noqa: S608 -- constants
}
#: A crawl may find further links to any site that it has visited.
_PAUSED_SITES: Final = """
    SELECT name, who, why, since FROM pauses WHERE scope = 'host' AND resumed_to IS NULL AND EXISTS (
        SELECT 1 FROM hosts JOIN lanes ON lanes.host = hosts.n JOIN tasks ON tasks.lane = lanes.n
        WHERE hosts.host = pauses.name AND tasks.job = :job AND (
            tasks.status IN ('pending', 'waiting', 'active') OR EXISTS (SELECT 1 FROM crawls WHERE job = :job)))
    ORDER BY name
"""
#: Every line of an export repeats its job's pause.
_MAX_NAMED_SITES: Final = 20
_EXPIRED_PAID_LEASES: Final = """
    SELECT DISTINCT demands.key FROM tasks JOIN lanes ON lanes.n = tasks.lane JOIN demands ON demands.n = lanes.demand
    WHERE tasks.job = :job AND status = 'pending' AND lease_until IS NOT NULL AND reward_wei != '0'
"""


class ExportedTask(NamedTuple):
    """A line of an export, still without blocks and rows."""

    fields: dict[str, Any]
    state: State


def read_jobs(reader: LedgerReader, *, now: float) -> Generator[ExportedTask | BulkRow]:
    """Yield the tasks and then the other rows of each unfinished job, and of the baseline that it needs."""
    database = reader._database
    unfinished: set[int] = set()
    baselines: set[int] = set()
    for number, rules in database.scan(_UNFINISHED_JOBS, after=0):
        unfinished.add(number)
        if since := orjson.loads(rules or "{}").get("since"):
            baselines.update(row.n for row in database.rows(_JOB_NUMBER, id=since))
    for job in sorted(unfinished | baselines):
        with database.open_snapshot() as select:
            if state := _read_job(select, job, is_unfinished=job in unfinished):
                yield from _read_tasks(select, job, state, now)
                for row_type in BULK_ROWS:
                    for row in select(row_type.build_query(), job=job):
                        yield transfer_row(reader.hooks, row_type(*row))


def _read_job(select: Select, job: int, *, is_unfinished: bool) -> JobState | None:
    def read_rows(row_type: type[_RowT]) -> tuple[_RowT, ...]:
        return tuple(row_type(*row) for row in select(row_type.build_query(), job=job))

    sizes = {table: size for table, sql in SIZE_QUERIES.items() for (size,) in select(sql, job=job) if size}
    if "tasks" not in sizes:  # it is empty, or has just been deleted
        return None
    ((changed_at,),) = select(_LAST_CHANGE, job=job)
    crawl = next(iter(read_rows(CrawlRow)), None)
    budget_wei, has_allowance = _read_budget(select, job)
    baseline = None
    omitted = []
    pause = next(iter(read_rows(PauseRow)), None)
    if is_unfinished:
        omitted = [omission for omission, sql in _OMISSIONS.items() if list(select(sql, job=job))]
        if _awaits_late_results(select, job):
            omitted.append(Omission.LATE_RESULTS)
        pause = _add_paused_sites(select, job, pause)
        if crawl and list(select(_JOB_NUMBER, id=crawl.since)):
            baseline = crawl.since
    return JobState(
        changed_at=changed_at,
        settings=read_rows(JobRow)[0],
        sizes=sizes,
        crawl=crawl,
        warnings=read_rows(WarningRow),
        repairs=read_rows(RepairRow),
        pause=pause,
        budget_wei=budget_wei,
        has_allowance=has_allowance,
        baseline=baseline,
        omitted=tuple(omitted),
    )


def _add_paused_sites(select: Select, job: int, pause: PauseRow | None) -> PauseRow | None:
    """Pause a job in place of the paused sites that it needs, because site rules are not exported."""
    sites = list(select(_PAUSED_SITES, job=job))
    if not sites:
        return pause
    names = [f"{site.name} (by {site.who}: {site.why or 'no reason given'})" for site in sites[:_MAX_NAMED_SITES]]
    if unnamed := len(sites) - len(names):
        names.append(f"and {unnamed} more, which swarm-root rules lists")
    why = f"it needs sites that the old root has paused: {', '.join(names)}; use swarm-root pause --host on the new one"
    if pause is not None:
        why += f"; {pause.who} had paused it too: {pause.why or 'no reason given'}"
    return PauseRow(THE_IMPORT, why, sites[0].since)


def _awaits_late_results(select: Select, job: int) -> bool:
    """Check whether a worker can resume the expired lease of a paid call, which no pause prevents."""
    rows = list(select(_EXPIRED_PAID_LEASES, job=job))
    return any(decode_requirements(key).rules.survives_outages for (key,) in rows)


def _read_budget(select: Select, job: int) -> tuple[str | None, bool]:
    """Return the remaining budget, if there is one, and whether an allowance applies."""
    rows = list(select(_BUDGET, job=job))
    if not rows:
        return None, False
    (budget,) = rows
    if budget.budget_wei is None:
        return None, budget.owner is not None
    earned_wei = int(budget.spent_wei) - sum(int(amount) * count for amount, count in select(_UNEARNED, job=job))
    left_wei = int(budget.budget_wei) + int(budget.extra_wei or 0) - earned_wei
    return str(max(0, left_wei)), budget.owner is not None


def _read_tasks(select: Select, job: int, job_state: JobState, now: float) -> Iterator[ExportedTask]:
    repaired = dict(select(_REPAIRED, job=job))
    archived = (unpack(row.record)[0] for row in select(_ARCHIVED, job=job))
    for row in heapq.merge(archived, select(_TASKS, job=job), key=attrgetter("seq")):
        fields = export_task(row, now=now) | {"status": row.status}
        fields["expires_in_s"] = min(fields["expires_in_s"], MAX_EXPIRY_S)  # a replay extends the lifetime
        body = orjson.loads(row.body)
        state = State(
            job=job_state,
            # Archive records lack some columns.
            progress=Progress(
                **{name: getattr(row, name) for name in Progress.__struct_fields__ if hasattr(row, name)}
            ),
            generation=0 if row.reward_wei == "0" else getattr(row, "funding_generation", 1),
            trusts_rows=body.get("trusts_rows", False),
            is_isolated=body.get("is_isolated", False),
            report=getattr(row, "report", None),
            repaired=repaired.get(row.result),
        )
        yield ExportedTask(fields, state)
