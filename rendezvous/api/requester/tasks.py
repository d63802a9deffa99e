"""Endpoints for inspecting, cancelling and replaying tasks and jobs.

Another requester's task or job is reported as ``not_found``. Lists use keyset pagination.
"""

from __future__ import annotations

from collections import Counter
from typing import Annotated, Any, Final

import msgspec

from rendezvous.alerts.funding import await_funding, uncovered_tasks
from rendezvous.api.faults import find_job_faults, find_retries
from rendezvous.api.http.envelope import copy_as, error_body, outcome_of
from rendezvous.api.http.request import Call, Posted, Query
from rendezvous.api.preparations import describe_preparations, find_preparation, list_preparations
from rendezvous.api.resources import ApiServer
from rendezvous.api.stalls import explain_stall, find_job_stalls, find_outages, read_funding_stall
from rendezvous.errors import job_not_found, task_not_found
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import Cancel, Replay
from rendezvous.ledger.policy.eligibility import (
    ACCEPTS_NO_CODE,
    IS_INSTALLING,
    NOT_SUPERVISED,
    NOT_TRUSTED,
    OTHER_SENDERS,
)
from rendezvous.ledger.policy.families import choose_rules
from rendezvous.ledger.policy.pauses import check_paused, pauses_of
from rendezvous.ledger.policy.privacy import TRUST_HINT
from rendezvous.ledger.reader import LedgerReader
from rendezvous.ledger.readers.cores import HeldCores
from rendezvous.ledger.readers.jobs import slowest_s
from rendezvous.ledger.tasks.explain import MAX_COUNTED, Competition
from swarm.content.calls import CODE_KIND, read_away_s
from swarm.model import TERMINAL, JobId, Refusal, RefusalCode, Status, TaskId
from swarm.protocol.poll import Outcome
from swarm.system.text.counts import number_of
from swarm.system.text.durations import age, format_time
from swarm.system.text.forecast import Forecast
from swarm.wire import (
    MAX_INT,
    MAX_TASKS_PER_SUBMISSION,
    ErrorBody,
    JobProgress,
    JobSample,
    JobView,
    Page,
    Request,
    Response,
    SiteWait,
    TaskIdText,
    TaskView,
)
from swarm.wire.payments import JobCost
from swarm.wire.tasks import TasksCancelled

MAX_PAGE: Final = 500
LIMIT: Final = Query(name="limit", help="Maximum number of items per page.", default=100, at_least=1, at_most=MAX_PAGE)
CURSOR: Final = Query(name="cursor", help="The `next` value of the previous page.", format="cursor")
#: The cursor of lists that are keyed by an integer.
INTEGER_CURSOR: Final = Query(name="cursor", help="The `next` value of the previous page.", at_most=MAX_INT)
#: Maximum number of errors listed after cancelling or replaying a job.
MAX_LISTED_ERRORS: Final = 20
MAX_LISTED_HOLDERS: Final = 5
#: Refusals that end when running tasks finish.
_BUSY: Final = frozenset({RefusalCode.CONCURRENCY_LIMIT, RefusalCode.CLAIM_BUDGET, RefusalCode.JOB_LIMIT})


class WorkerWhy(Response, frozen=True):
    """A live worker's eligibility for a task. ``refusal`` is null if the worker can take it now."""

    worker: str
    instance: str
    refusal: ErrorBody | None = None
    name: str | None = None


class WhyView(Response, frozen=True):
    """An explanation of why a task is not running, with each live worker's eligibility."""

    task: str
    status: str
    message: str
    live_workers: int
    workers: tuple[WorkerWhy, ...] = ()
    #: The end of what a running call of sent code has printed, unless its program shows that.
    output: str = ""
    #: The code of the root's outage, if that is the reason.
    outage: str | None = None
    #: The clauses of ``message`` that say who holds the cores which the task could use.
    holders: tuple[str, ...] = ()
    #: The time until which a call with a checkpoint waits for its worker, if that is offline.
    away_until: float | None = None


class TaskIds(Request, frozen=True):
    """The tasks to change."""

    tasks: Annotated[tuple[TaskIdText, ...], msgspec.Meta(min_length=1, max_length=MAX_TASKS_PER_SUBMISSION)]


class TasksChanged(Response, frozen=True):
    """The number of tasks that were changed."""

    changed: int


class JobChanged(Response, frozen=True):
    """The number of tasks changed in a job. ``faults`` lists the first tasks that could not be changed."""

    job: str
    changed: int
    faults: tuple[Outcome, ...] = ()


async def task(server: ApiServer, call: Call) -> TaskView | Refusal:
    """Get a task."""
    task_id, owner, now = call.path("id"), call.identity.owner_filter, server.wall()
    view = await server.ledger.read(lambda reader: reader.task(task_id, owner, now=now), brief=True)
    return task_not_found(task_id) if view is None else await server.money.add_steps(view)


async def tasks(server: ApiServer, call: Call) -> Page | Refusal:
    """List your tasks, oldest first."""
    params, now = call.queries, server.wall()
    status = Status(params["status"]) if params["status"] else None
    job_id, owner, cursor = params["job"], call.identity.owner_filter, params["cursor"]

    def read(reader: LedgerReader) -> Page | Refusal:
        if params["id_suffix"]:
            found = reader.find_tasks(params["id_suffix"], owner, now=now)
            return Page(
                items=tuple(view for view in found if job_id in (None, view.job) and status in (None, view.status))
            )
        page = reader.tasks(owner, job_id, status, cursor, params["limit"], now=now)
        was_deleted = job_id and cursor and not reader.has_job(job_id, owner)
        return job_not_found(job_id) if was_deleted else page

    return await server.ledger.read(read)


async def task_events(server: ApiServer, call: Call) -> Page | Refusal:
    """List a task's events, oldest first."""
    task_id, owner = call.path("id"), call.identity.owner_filter
    after = call.queries["cursor"] or 0

    def read(reader: LedgerReader) -> list[Any] | None:
        return None if reader.task(task_id, owner) is None else list(reader.history(task_id))

    history = await server.ledger.read(read)
    if history is None:
        return task_not_found(task_id)
    limit = call.queries["limit"]
    remaining = [event for event in history if event.seq > after]
    return Page(items=tuple(remaining[:limit]), next=str(remaining[limit - 1].seq) if len(remaining) > limit else None)


async def why(server: ApiServer, call: Call) -> WhyView | Refusal:
    """Explain why a task is not running.

    For a pending task, the response includes the reason why each live worker cannot take it.
    """
    return await explain_task(server, call.path("id"), call.identity.owner_filter)


async def explain_task(server: ApiServer, task_id: TaskId, owner: str | None) -> WhyView | Refusal:
    """Explain why a task is not running, using the same checks as the scheduler."""
    workers = {worker.ref: worker for worker in server.fleet.live()}
    live = [(ref, worker.facts) for ref, worker in workers.items()]
    # Workers with no free slots, and their payout addresses.
    busy = {worker.ref: worker.payout for worker in server.fleet.live() if not worker.free}
    payer = server.publisher.payer
    now = server.wall()

    def read(
        reader: LedgerReader,
    ) -> tuple[TaskView, list[tuple[WorkerRef, Refusal | None]], Refusal | None, dict[WorkerRef, int]] | None:
        view = reader.task(task_id, owner, now=now)
        if view is None:
            return None
        paused = check_paused(pauses_of(reader.pauses()), host=view.host, job=view.job)
        if view.status != Status.PENDING:
            return view, [], paused, {}
        uncovered = uncovered_tasks(reader, payer) if busy else {}
        refusals: list[tuple[WorkerRef, Refusal | None]] = []
        for ref, refusal in reader.refusals(task_id, live, now=now):
            unpaid = uncovered.get(busy.get(ref, ""), 0)
            refusals.append((ref, await_funding(unpaid) if refusal is None and unpaid else refusal))
        return view, refusals, paused, reader.active_by_worker() if busy else {}

    result = await server.ledger.read(read)
    if result is None:
        return task_not_found(task_id)
    view, refusals, paused, active = result
    refusals = [(ref, explain_stall(workers[ref], refusal)) for ref, refusal in refusals]
    outages = () if view.status in TERMINAL else find_outages(server)
    holders: list[str] = []
    away_until = _find_away_until(server, view, now=now)
    if outages:
        message = f"{outages[0].message}; {outages[0].hint}"
    elif view.status == Status.ACTIVE:
        message = _describe_holder(server, view, away_until)
    else:
        eligible = [ref for ref, refusal in refusals if refusal is None]
        message = _explain(
            view,
            [refusal for _, refusal in refusals],
            now,
            paused,
            all_busy=all(ref in busy for ref in eligible),
            running=sum(active.get(ref, 0) for ref in eligible),
        )
        holders, ahead = await _describe_competition(server, view, refusals)
        message = "; ".join([message, *holders, *ahead])
    return WhyView(
        task=task_id,
        status=view.status,
        message=message + _describe_preparations(server, view) + await _describe_faults(server, view),
        live_workers=len(live),
        output=_get_recent_output(server, view),
        outage=outages[0].code if outages else None,
        holders=tuple(holders),
        away_until=away_until,
        workers=tuple(
            WorkerWhy(
                worker=ref.address,
                instance=ref.instance,
                refusal=error_body(refusal) if refusal is not None else None,
                name=workers[ref].facts.name,
            )
            for ref, refusal in refusals
        ),
    )


def _get_recent_output(server: ApiServer, view: TaskView) -> str:
    if view.status != Status.ACTIVE:
        return ""
    return "".join(app.get_recent_output(view) for app in server.apps)


def _find_away_until(server: ApiServer, view: TaskView, *, now: float) -> float | None:
    """Return the end of the lease of a call with a checkpoint, if its worker is offline. ``now`` is the view's time."""
    if view.lease_s is None or not choose_rules(view.kind, view.urls).survives_outages or not read_away_s(view.spec):
        return None
    holder = server.fleet.get(WorkerRef(view.assignee or "", view.instance or ""))
    return None if holder is not None and server.fleet.is_live(holder) else now + view.lease_s


def _describe_holder(server: ApiServer, view: TaskView, away_until: float | None) -> str:
    holder = server.fleet.get(WorkerRef(view.assignee or "", view.instance or ""))
    name = holder.name if holder else view.assignee
    if away_until is not None:
        return (
            f"its worker {name} is away, and keeps the call until {format_time(away_until)}; "
            f"to start it elsewhere without its checkpoint, run: swarm retry {view.id}"
        )
    message = f"the task is running on {name}"
    if holder is None or not server.fleet.is_live(holder):
        if choose_rules(view.kind, view.urls).survives_outages:
            return f"{message}, which is offline; to move the call now, run: swarm retry {view.id}"
        return f"{message}, which is offline; the task moves when its lease expires"
    if (stall := holder.stall) is not None and not stall.is_planned:
        return f"{message}, which is stalled: {stall.message}; {stall.hint}"
    if find_preparation(holder, view.job) is not None:
        return f"the task is assigned to {holder.name}"
    return message


def _describe_preparations(server: ApiServer, view: TaskView) -> str:
    if view.status in TERMINAL:
        return ""
    return "".join(f"; {clause}" for clause in describe_preparations(server, view.job))


async def _describe_faults(server: ApiServer, view: TaskView) -> str:
    """Return the clauses that name the workers which are blamed for a call's function."""
    if view.status == Status.COMPLETED:
        return ""
    return "".join(f"; {fault.message}" for fault in await find_job_faults(server, view.job, kind=view.kind))


async def _describe_competition(
    server: ApiServer, view: TaskView, refusals: list[tuple[WorkerRef, Refusal | None]]
) -> tuple[list[str], list[str]]:
    """Return the clauses that say who holds the cores and what is ahead of a task, if it only waits for its turn."""
    refusals = [entry for entry in refusals if entry[1] != IS_INSTALLING]
    capable = {ref for ref, refusal in refusals if refusal is None or refusal.code in _BUSY}
    if not capable or not choose_rules(view.kind, view.urls).takes_turns:
        return [], []
    workers = [worker.facts for worker in server.fleet.live()]
    competition, held = await server.ledger.read(
        lambda reader: (reader.competition(view.id, workers, now=server.wall()), reader.list_held_cores())
    )
    if competition is None:
        return [], []
    holders = _list_holders([entry for entry in held if entry.worker in capable], server.ledger.now())
    return holders, _list_competition(competition)


def _list_holders(held: list[HeldCores], now: float) -> list[str]:
    cores: Counter[str] = Counter()
    for entry in held:
        cores[entry.owner] += entry.cores
    clauses = []
    for owner, count in cores.most_common(MAX_LISTED_HOLDERS):
        since = max(entry.since for entry in held if entry.owner == owner)
        clauses.append(f"{owner} has held {number_of(count, 'core')} for {age(max(0.0, now - since))}")
        del cores[owner]
    if cores:
        clauses.append(f"others hold {number_of(cores.total(), 'core')}")
    return clauses


def _list_competition(competition: Competition) -> list[str]:
    clauses = []
    if competition.urgent_tasks:
        clauses.append(f"it is behind {number_of(competition.urgent_tasks, 'task')} with a higher priority")
    if competition.earlier_tasks >= MAX_COUNTED:
        clauses.append(f"it is behind at least {MAX_COUNTED:,} tasks of its own job")
    elif competition.earlier_tasks:
        clauses.append(f"it is behind {number_of(competition.earlier_tasks, 'task')} of its own job")
    rivals = []
    if competition.own_jobs:
        rivals.append(f"{number_of(competition.own_jobs, 'other job')} of the same requester")
    if competition.requesters:
        rivals.append(number_of(competition.requesters, "other requester"))
    if rivals:
        clauses.append(f"its job shares the workers with {' and '.join(rivals)}")
    return clauses


def _explain_waiting(view: TaskView, now: float) -> str:
    if view.detail and not view.reason:
        return f"the task is waiting: {view.detail}"
    delay_s = max(0.0, (view.not_before or now) - now)
    cause = ": ".join(part for part in (view.reason, view.detail) if part)
    failed = f" to be retried ({cause})" if cause else ""
    return f"the task is waiting{failed}; it will be ready in {delay_s:.0f} s"


def _explain(
    view: TaskView,
    refusals: list[Refusal | None],
    now: float,
    paused: Refusal | None,
    *,
    all_busy: bool,
    running: int = 0,
) -> str:
    """Summarise why a task is not running. ``all_busy`` and ``running`` describe the workers that are eligible."""
    status = Status(view.status)
    if status is Status.WAITING:
        return _explain_waiting(view, now)
    if status in TERMINAL:
        cause = ": ".join(part for part in (view.reason, view.detail) if part)
        return f"the task has finished: {view.status}" + (f", {cause}" if cause else "")
    if paused is not None:
        return paused.message
    if missing := _describe_missing_worker(view, refusals):
        return missing
    if all_busy and running:
        return f"the task is waiting for a free slot: its eligible workers are running {number_of(running, 'task')}"
    if all_busy and None in refusals:
        return "the eligible workers are idle, but are not requesting tasks; run swarm doctor on their machines"
    if None in refusals:
        return "an eligible worker is live and will get the task when it next polls with a free slot"
    # Paid work is paused while the root recovers from a restore.
    holds = (RefusalCode.HOST_HELD, RefusalCode.PAUSED, RefusalCode.JOB_LIMIT)
    held = next((refusal for refusal in refusals if refusal and refusal.code in holds), None)
    if held is not None:
        return held.message  # applies to every worker, whatever other reasons they have
    if all(refusal is not None and refusal.code is RefusalCode.FUNDING_WAITS for refusal in refusals):
        return "the task is waiting for funding: the funds for its workers' previous tasks are not final on chain yet"
    if (block := _find_shortest_block(view, refusals)) is not None:
        return block.message
    stalled = next((entry for entry in refusals if entry and entry.code is RefusalCode.WORKER_STALLED), None)
    codes = sorted({refusal.code.value for refusal in refusals if refusal is not None})
    if stalled is not None and set(codes) <= {RefusalCode.WORKER_STALLED, RefusalCode.DECLINED}:
        return stalled.message
    if codes == [RefusalCode.DECLINED] and refusals[0] is not None:
        cause = view.detail if view.detail and not view.reason else refusals[0].message
        return f"every live worker declines the task: {cause}; add a worker that accepts it"
    return _summarize_codes(codes, refusals)


def _describe_missing_worker(view: TaskView, refusals: list[Refusal | None]) -> str | None:
    """Name the sort of worker that a task needs, if none of that sort is live."""
    candidates = [refusal for refusal in refusals if refusal not in (ACCEPTS_NO_CODE, OTHER_SENDERS)]
    if view.kind == CODE_KIND and not candidates:
        return f"no live worker accepts code from {view.owner}; start one with: swarm-worker LINK --accept-code"
    if view.requires.trusted and all(refusal == NOT_TRUSTED for refusal in candidates):
        return f"the task needs a trusted worker, and none is live; {TRUST_HINT}"
    if NOT_SUPERVISED in candidates and all(one and one.code is RefusalCode.REQUIRES_UNMET for one in candidates):
        return "the task needs a worker that can observe commands; with --accept-gaps, swarm each also uses the others"
    if not refusals:
        return "there are no live workers; start one with the join link"
    return None


def _find_shortest_block(view: TaskView, refusals: list[Refusal | None]) -> Refusal | None:
    """Return the cool-off or quarantine that ends first, unless a call only waits for a busy worker."""
    if choose_rules(view.kind, view.urls).takes_turns and any(entry and entry.code in _BUSY for entry in refusals):
        return None
    blocks = [entry for entry in refusals if entry and entry.code in (RefusalCode.COOLING_OFF, RefusalCode.QUARANTINED)]
    return min(blocks, key=lambda block: block.retry_after_s or 0.0, default=None)


def _summarize_codes(codes: list[str], refusals: list[Refusal | None]) -> str:
    if IS_INSTALLING in refusals:
        return "the task is waiting for a worker to become ready"
    if RefusalCode.CONCURRENCY_LIMIT in codes:
        return "the task is waiting for a free slot: the workers that can run it are at their limits"
    for refusal in refusals:
        if refusal is not None and refusal.code is RefusalCode.WORKER_TOO_SMALL and refusal.details:
            return f"no worker is large enough for {refusal.details['needs']}"
    return f"no live worker can take the task now: {', '.join(codes)}"


async def cancel_task(server: ApiServer, call: Call) -> Outcome | Refusal:
    """Cancel a task.

    If the task is running, its worker is notified immediately.
    """
    return await _change_task(server, call, Cancel)


async def cancel_tasks(server: ApiServer, call: Posted[TaskIds]) -> TasksChanged:
    """Cancel up to 1,000 tasks.

    Tasks that have finished or do not exist are ignored.
    """
    identity = call.identity
    outcomes = await server.ledger.call(Cancel(owner=identity.owner_filter, who=identity.owner, tasks=call.body.tasks))
    return TasksChanged(changed=sum(not isinstance(entry.outcome, Refusal) for entry in outcomes))


async def cancel_unstarted_tasks(server: ApiServer, call: Posted[TaskIds]) -> TasksCancelled:
    """Cancel those of up to 1,000 tasks that no worker has started.

    Other tasks are left as they are. The response includes unstarted tasks that were already cancelled, so the request
    can be repeated.
    """
    identity = call.identity
    op = Cancel(owner=identity.owner_filter, who=identity.owner, tasks=call.body.tasks, only_unstarted=True)
    outcomes = await server.ledger.call(op)
    return TasksCancelled(tasks=tuple(entry.task for entry in outcomes if not isinstance(entry.outcome, Refusal)))


async def replay_task(server: ApiServer, call: Call) -> Outcome | Refusal:
    """Requeue a failed task, or a call whose worker is offline."""
    return await _change_task(server, call, Replay)


async def _change_task(server: ApiServer, call: Call, op: type[Cancel | Replay]) -> Outcome | Refusal:
    task_id = call.path("id")
    outcomes = await server.ledger.call(op(owner=call.identity.owner_filter, who=call.identity.owner, tasks=(task_id,)))
    if not outcomes:
        return task_not_found(task_id)
    return outcomes[0].outcome if isinstance(outcomes[0].outcome, Refusal) else outcome_of(outcomes[0])


async def find_job(server: ApiServer, call: Call, job_id: JobId) -> JobView | Refusal:
    """Return a job if the caller may see it."""
    owner = call.identity.owner_filter
    return await server.ledger.read(lambda reader: reader.job(job_id, owner), brief=True) or job_not_found(job_id)


async def job(server: ApiServer, call: Call) -> JobView | Refusal:
    """Get a job and its task counts."""
    view = await find_job(server, call, call.path("id"))
    if isinstance(view, Refusal):
        return view
    stalls = await find_job_stalls(server, view)
    faults = await find_job_faults(server, view.id) + await find_retries(server, view.id)
    preparations = () if view.done else list_preparations(server, view.id)
    return msgspec.structs.replace(view, stalls=stalls, faults=faults, preparations=preparations)


async def cost(server: ApiServer, call: Call) -> JobCost | Refusal:
    """Get a job's cost and the rest of its budget."""
    job_id, owner = call.path("id"), call.identity.owner_filter
    if not await server.ledger.read(lambda reader: reader.has_job(job_id, owner), brief=True):
        return job_not_found(job_id)
    return (await server.money.read_costs([job_id], is_fresh=True)).get(job_id, JobCost(cost_wei="0", rewards=0))


async def progress(server: ApiServer, call: Call) -> JobProgress | Refusal:
    """Get a job's rate, its estimated time remaining and the sites that it is waiting for."""
    job_id, owner, now = call.path("id"), call.identity.owner_filter, server.wall()

    def read(reader: LedgerReader) -> JobProgress | None:
        view = reader.job(job_id, owner)
        if view is None:
            return None
        samples, sites = reader.samples(view, now=now), () if view.done else reader.sites_of(job_id)
        is_held = read_funding_stall(server, reader, view) is not None
        forecast = Forecast(samples, slowest_s=slowest_s(sites), is_held=is_held)
        min_s, max_s = (None if view.done else forecast.left_s) or (None, None)
        return JobProgress(
            id=job_id,
            samples=tuple(copy_as(JobSample, sample, ago_s=round(now - sample.at, 1)) for sample in samples),
            sites=tuple(copy_as(SiteWait, site) for site in sites),
            rate_per_s=None if view.done else forecast.per_s,
            least_s=min_s,
            most_s=max_s,
        )

    return await server.ledger.read(read) or job_not_found(job_id)


async def jobs(server: ApiServer, call: Call) -> Page | Refusal:
    """List your jobs, newest first."""
    params = call.queries

    def read(reader: LedgerReader) -> Page:
        page = reader.jobs(call.identity.owner_filter, params["cursor"], params["limit"])
        paused = pauses_of(reader.pauses()).jobs
        items = (msgspec.structs.replace(job, is_paused=job.id in paused and not job.done) for job in page.items)
        return Page(items=tuple(items), next=page.next)

    page = await server.ledger.read(read)
    costs = await server.money.read_costs([job.id for job in page.items])
    return Page(items=tuple(msgspec.structs.replace(job, cost=costs.get(job.id)) for job in page.items), next=page.next)


async def results(server: ApiServer, call: Call) -> Page | Refusal:
    """List a job's finished tasks, each with its result CID or failure reason.

    Unfinished tasks are skipped, so a page can be empty even though ``next`` is set. It is also empty while the root
    repairs the job's rows. A repaired task's result is the amended manifest, not the one in its receipt.
    """
    job_id, owner, params = call.path("id"), call.identity.owner_filter, call.queries
    for services in server.apps:
        if not await services.prepare_results(job_id, owner):
            return Page(items=(), next=params["cursor"] or "0.0")

    def read(reader: LedgerReader) -> Page | None:
        page = reader.finished_tasks(job_id, params["cursor"], params["limit"])
        # Check afterwards, so that a concurrent deletion cannot look like the end of the list.
        return page if reader.has_job(job_id, owner) else None

    page = await server.ledger.read(read)
    return job_not_found(job_id) if page is None else page


async def cancel_job(server: ApiServer, call: Call) -> JobChanged | Refusal:
    """Cancel a job's unfinished tasks."""
    return await _change_job(server, call, Cancel)


async def replay_job(server: ApiServer, call: Call) -> JobChanged | Refusal:
    """Requeue a job's failed tasks, and its calls whose workers are offline."""
    return await _change_job(server, call, Replay)


async def _change_job(server: ApiServer, call: Call, op: type[Cancel | Replay]) -> JobChanged | Refusal:
    job_id, owner = call.path("id"), call.identity.owner_filter
    if await server.ledger.read(lambda reader: reader.job(job_id, owner)) is None:
        return job_not_found(job_id)
    outcomes = await server.ledger.call(op(owner=owner, who=call.identity.owner, job=job_id))
    errors = [outcome_of(entry) for entry in outcomes if isinstance(entry.outcome, Refusal)]
    return JobChanged(job=job_id, changed=len(outcomes) - len(errors), faults=tuple(errors[:MAX_LISTED_ERRORS]))
