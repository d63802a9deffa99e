"""Tasks and jobs as their owner and the operator see them: views, history, ``why``, cancel, replay, results.

What isn't the caller's is ``not_found``, as if it weren't there. Lists are keyset pages: a cursor, no offsets.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from rendezvous.api.dispatch.links import check_start
from rendezvous.api.http.envelope import error_body, like, outcome_of
from rendezvous.api.http.request import Call, Posted, Query
from rendezvous.api.resources import Door
from rendezvous.funding import await_funding, uncovered_tasks
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import Cancel, ChangeRules, Ended, Replay
from rendezvous.ledger.readers.jobs import slowest_s
from rendezvous.policy.pauses import check_paused, pauses_of
from swarm.forecast import Forecast
from swarm.model import TERMINAL, Refusal, RefusalCode, Status, TaskId
from swarm.protocol.poll import Outcome
from swarm.wire import (
    MAX_INT,
    AddressView,
    Answer,
    CrawlRules,
    ErrorBody,
    JobProgress,
    JobSample,
    JobView,
    Page,
    ResultView,
    SiteWait,
    TaskView,
)

if TYPE_CHECKING:
    from rendezvous.ledger.reader import LedgerReader

MAX_PAGE: Final = 500
LIMIT: Final = Query(name="limit", help="Items of a page.", default=100, at_least=1, at_most=MAX_PAGE)
CURSOR: Final = Query(name="cursor", help="`next` of the page before.", format="cursor")
#: The same, where it is a number.
NUMBER: Final = Query(name="cursor", help="`next` of the page before.", at_most=MAX_INT)
#: Faults of a job's cancel or replay that an answer names.
SHOWN_FAULTS: Final = 20


class WorkerWhy(Answer, frozen=True):
    """Whether one live worker may have the task now; ``refusal`` is None where it may."""

    worker: str
    instance: str
    refusal: ErrorBody | None = None


class WhyView(Answer, frozen=True):
    """Why a task isn't running: a sentence, and each live worker's refusal."""

    task: str
    status: str
    message: str
    live_workers: int
    workers: tuple[WorkerWhy, ...] = ()


class JobChanged(Answer, frozen=True):
    """What a cancel or replay of a job did; ``faults`` names the first tasks that it left alone."""

    job: str
    changed: int
    faults: tuple[Outcome, ...] = ()


def _no_task(task_id: str) -> Refusal:
    return Refusal(RefusalCode.NOT_FOUND, f"there is no task {task_id[:40]} of yours")


def _no_job(job_id: str) -> Refusal:
    return Refusal(RefusalCode.NOT_FOUND, f"there is no job {job_id[:40]} of yours")


async def task(door: Door, call: Call) -> TaskView | Refusal:
    """One task."""
    task_id, owner, now = call.path("id"), call.who.sees, door.wall()
    view = await door.ledger.read(lambda reader: reader.task(task_id, owner, now=now), brief=True)
    return view or _no_task(task_id)


async def tasks(door: Door, call: Call) -> Page | Refusal:
    """Your tasks, the oldest first."""
    asked, now = call.queries, door.wall()
    status = Status(asked["status"]) if asked["status"] else None
    return await door.ledger.read(
        lambda reader: reader.tasks(call.who.sees, asked["job"], status, asked["cursor"], asked["limit"], now=now)
    )


async def task_events(door: Door, call: Call) -> Page | Refusal:
    """A task's history, the oldest first."""
    task_id, owner = call.path("id"), call.who.sees
    after = call.queries["cursor"] or 0

    def look(reader: LedgerReader) -> list[Any] | None:
        return None if reader.task(task_id, owner) is None else list(reader.history(task_id))

    history = await door.ledger.read(look)
    if history is None:
        return _no_task(task_id)
    limit = call.queries["limit"]
    rest = [event for event in history if event.seq > after]
    return Page(items=tuple(rest[:limit]), next=str(rest[limit - 1].seq) if len(rest) > limit else None)


async def why(door: Door, call: Call) -> WhyView | Refusal:
    """Why it isn't running: each live worker's refusal."""
    return await why_waits(door, call.path("id"), call.who.sees)


async def why_waits(door: Door, task_id: TaskId, owner: str | None) -> WhyView | Refusal:
    """The same for any task that this owner sees, by the very code that grants."""
    live = [(worker.ref, worker.facts) for worker in door.fleet.live()]
    #: Who takes nothing now, by who is paid for its work.
    full = {worker.ref: worker.payout for worker in door.fleet.live() if not worker.free}
    payer = door.site.payer
    now = door.wall()

    def look(
        reader: LedgerReader,
    ) -> tuple[TaskView, list[tuple[WorkerRef, Refusal | None]], Refusal | None] | None:
        view = reader.task(task_id, owner)
        if view is None:
            return None
        paused = check_paused(pauses_of(reader.pauses()), host=view.host, job=view.job)
        if view.status != Status.PENDING:
            return view, [], paused
        uncovered = uncovered_tasks(reader, payer) if full else {}
        refusals: list[tuple[WorkerRef, Refusal | None]] = []
        for ref, refusal in reader.refusals(task_id, live, now=now):
            unpaid = uncovered.get(full.get(ref, ""), 0)
            refusals.append((ref, await_funding(unpaid) if refusal is None and unpaid else refusal))
        return view, refusals, paused

    found = await door.ledger.read(look)
    if found is None:
        return _no_task(task_id)
    view, refusals, paused = found
    return WhyView(
        task=task_id,
        status=view.status,
        message=_because(view, [refusal for _, refusal in refusals], now, paused, all_busy=len(full) == len(live)),
        live_workers=len(live),
        workers=tuple(
            WorkerWhy(
                worker=ref.address,
                instance=ref.instance,
                refusal=error_body(refusal) if refusal is not None else None,
            )
            for ref, refusal in refusals
        ),
    )


def _because(
    view: TaskView, refusals: list[Refusal | None], now: float, paused: Refusal | None, *, all_busy: bool
) -> str:
    status = Status(view.status)
    if status is Status.ACTIVE:
        return f"it is running: {view.assignee} holds it"
    if status is Status.WAITING:
        rest_s = max(0.0, (view.not_before or now) - now)
        cause = ": ".join(part for part in (view.reason, view.detail) if part)
        failed = f" after {cause}" if cause else ""
        return f"it waits{failed}; it is ready again in {rest_s:.0f} s"
    if status in TERMINAL:
        cause = ": ".join(part for part in (view.reason, view.detail) if part)
        return f"it has ended: {view.status}" + (f", {cause}" if cause else "")
    if paused is not None:
        return paused.message
    if not refusals:
        return "no worker is live; start one with the join link"
    if all_busy and None in refusals:
        return "no worker is accepting tasks: they are busy, or have lost their network or disk (see their logs)"
    if None in refusals:
        return "a live worker may have it: it is granted at that worker's next turn with a free slot"
    held = next((refusal for refusal in refusals if refusal and refusal.code is RefusalCode.HOST_HELD), None)
    if held is not None:
        return held.message  # true for every worker, whatever else one of them lacks
    if all(refusal is not None and refusal.code is RefusalCode.FUNDING_WAITS for refusal in refusals):
        return "it waits for funding: the money for what its workers did before isn't final on the chain yet"
    blocks = [one for one in refusals if one and one.code in (RefusalCode.COOLING_OFF, RefusalCode.QUARANTINED)]
    if blocks:
        return min(blocks, key=lambda block: block.retry_after_s or 0.0).message
    codes = sorted({refusal.code.value for refusal in refusals if refusal is not None})
    return f"no live worker may have it now: {', '.join(codes)}"


async def cancel_task(door: Door, call: Call) -> Outcome | Refusal:
    """Call a task off; its holder is told at once."""
    ended = await door.ledger.call(Cancel(owner=call.who.sees, who=call.who.owner, tasks=(call.path("id"),)))
    return _single(ended, call.path("id"))


async def replay_task(door: Door, call: Call) -> Outcome | Refusal:
    """Queue a failed task again."""
    ended = await door.ledger.call(Replay(owner=call.who.sees, who=call.who.owner, tasks=(call.path("id"),)))
    return _single(ended, call.path("id"))


def _single(ended: tuple[Ended, ...], task_id: str) -> Outcome | Refusal:
    if not ended:
        return _no_task(task_id)
    return ended[0].outcome if isinstance(ended[0].outcome, Refusal) else outcome_of(ended[0])


async def job(door: Door, call: Call) -> JobView | Refusal:
    """How far a job is."""
    job_id, owner = call.path("id"), call.who.sees
    view = await door.ledger.read(lambda reader: reader.job(job_id, owner), brief=True)
    return view or _no_job(job_id)


async def progress(door: Door, call: Call) -> JobProgress | Refusal:
    """A job's rate, its end as a range, what it waits for."""
    job_id, owner, now = call.path("id"), call.who.sees, door.wall()

    def look(reader: LedgerReader) -> JobProgress | None:
        view = reader.job(job_id, owner)
        if view is None:
            return None
        samples, sites = reader.samples(view, now=now), () if view.done else reader.sites_of(job_id)
        forecast = Forecast(samples, slowest_s=slowest_s(sites))
        least_s, most_s = (None if view.done else forecast.left_s) or (None, None)
        return JobProgress(
            id=job_id,
            samples=tuple(like(JobSample, one, ago_s=round(now - one.at, 1)) for one in samples),
            sites=tuple(like(SiteWait, site) for site in sites),
            rate_per_s=None if view.done else forecast.per_s,
            least_s=least_s,
            most_s=most_s,
        )

    return await door.ledger.read(look) or _no_job(job_id)


async def jobs(door: Door, call: Call) -> Page | Refusal:
    """Your jobs, the newest first."""
    asked = call.queries
    return await door.ledger.read(lambda reader: reader.jobs(call.who.sees, asked["cursor"], asked["limit"]))


async def results(door: Door, call: Call) -> Page | Refusal:
    """The ended tasks of a job: results by CID, or why there is none."""
    job_id, owner, asked = call.path("id"), call.who.sees, call.queries

    def look(reader: LedgerReader) -> Page | None:
        if not reader.has_job(job_id, owner):
            return None
        return reader.tasks(owner, job_id, None, asked["cursor"], asked["limit"])

    page = await door.ledger.read(look)
    if page is None:
        return _no_job(job_id)
    ended = [view for view in page.items if Status(view.status) in TERMINAL]
    return Page(
        items=tuple(like(ResultView, view, task=view.id) for view in ended),
        next=page.next,
    )


async def address(door: Door, call: Call) -> AddressView | Refusal:
    """What became of an address in your latest crawl that met it."""
    url, job_id, owner = call.queries["url"], call.queries["job"], call.who.sees
    found = await door.ledger.read(lambda reader: reader.address(url, owner, job_id))
    nothing = "there is no crawl of yours, and a URL is looked up in crawls alone"
    return found or (_no_job(job_id) if job_id else Refusal(RefusalCode.NOT_FOUND, nothing))


async def change_rules(door: Door, call: Posted[CrawlRules]) -> JobChanged | Refusal:
    """Change what a crawl follows, also while it runs; what it left out, and is in now, becomes tasks."""
    nowhere = check_start(call.body)
    if nowhere is not None:
        return nowhere
    job_id, changed, place = call.path("id"), 0, ""
    while True:
        change = ChangeRules(owner=call.who.sees, job=job_id, rules=call.body, after=place)
        answer = await door.ledger.call(change)
        if isinstance(answer, Refusal):
            return answer
        changed += answer[0]
        if answer[1] is None:
            return JobChanged(job=job_id, changed=changed)
        place = answer[1]


async def cancel_job(door: Door, call: Call) -> JobChanged | Refusal:
    """Call off what of a job hasn't ended."""
    return await _change_job(door, call, Cancel(owner=call.who.sees, who=call.who.owner, job=call.path("id")))


async def replay_job(door: Door, call: Call) -> JobChanged | Refusal:
    """Queue the failed tasks of a job again."""
    return await _change_job(door, call, Replay(owner=call.who.sees, who=call.who.owner, job=call.path("id")))


async def _change_job(door: Door, call: Call, op: Cancel | Replay) -> JobChanged | Refusal:
    job_id, owner = call.path("id"), call.who.sees
    if await door.ledger.read(lambda reader: reader.job(job_id, owner)) is None:
        return _no_job(job_id)
    ended: tuple[Ended, ...] = await door.ledger.call(op)
    faults = [outcome_of(one) for one in ended if isinstance(one.outcome, Refusal)]
    return JobChanged(job=job_id, changed=len(ended) - len(faults), faults=tuple(faults[:SHOWN_FAULTS]))
