"""The conditions that stop jobs from making progress: outages of the root, and stalls that workers report."""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import Final

from rendezvous.alerts.watch import LEDGER_UNAVAILABLE, STORE_FULL, STORE_UNAVAILABLE
from rendezvous.api.operator.trust import find_trust_stall
from rendezvous.api.operator.workers import id_of, sync_remote_workers
from rendezvous.api.resources import ApiServer
from rendezvous.fleet.worker import Worker
from rendezvous.ledger.reader import LedgerReader
from swarm.content.manifest import RENDER_LABEL
from swarm.model import Refusal, RefusalCode, Status
from swarm.wire import JobView
from swarm.wire.workers import AWAITING_FUNDING, DUPLICATE_IDENTITY, Stall, to_line

#: The alert code.
WORKER_STALLED: Final = RefusalCode.WORKER_STALLED.value
#: A job's status lists this many stalled workers. Workers that stall together usually share a cause.
MAX_LISTED_WORKERS: Final = 3
_OUTAGES: Final = frozenset({LEDGER_UNAVAILABLE, STORE_FULL, STORE_UNAVAILABLE})
_LASTING_REFUSALS: Final = frozenset({RefusalCode.DECLINED, RefusalCode.KIND_UNSUPPORTED, RefusalCode.REQUIRES_UNMET})
_SPACE_HINT: Final = "the job is paused until there is room: delete jobs with swarm rm, or give the root more space"
_NO_RENDERER: Final = Stall(
    code="no_renderer",
    message="this job needs a browser, but no live worker renders pages",
    hint="start one with: swarm-worker LINK --render on",
)


def find_outages(server: ApiServer) -> tuple[Stall, ...]:
    """Return the root's own outages, which stall every job."""
    return tuple(
        Stall(code=alert.code, message=to_line(f"the root is stalled: {alert.message}"), hint=alert.hint)
        for alert in server.alerts.active
        if alert.code in _OUTAGES
    )


def find_stalls(server: ApiServer) -> tuple[Stall, ...]:
    """Return the root's outages or, if there are none, the problems of the first few stalled workers."""
    return find_outages(server) or tuple(islice(_find_worker_problems(server).values(), MAX_LISTED_WORKERS))


async def find_job_stalls(server: ApiServer, job: JobView) -> tuple[Stall, ...]:
    """Return the conditions that may be holding up a job."""
    if job.done:
        return ()
    stalls = (*find_stalls(server), *((_NO_RENDERER,) if await _lacks_renderer(server, job) else ()))
    if pause := (await server.ledger.read(LedgerReader.list_space_pauses, brief=True)).get(job.id):
        return (*stalls, Stall(code=STORE_FULL, message=to_line(pause.why), hint=_SPACE_HINT))
    if why := await server.ledger.read(lambda reader: reader.find_import_pause(job.id), brief=True):
        hint = f"to run it as it is, the operator can use: swarm resume {job.id}"
        return (*stalls, Stall(code="import_paused", message=to_line(f"the job is paused: {why}"), hint=hint))
    may_lack_trust = job.trusted_only and job.counts.get(Status.PENDING)
    if may_lack_trust and (wait := await find_trust_stall(server, job.id, name="this job")):
        return (*stalls, wait)
    if _may_be_held(server, job) and (hold := await server.ledger.read(partial(read_funding_stall, server, job=job))):
        return (*stalls, hold)
    return stalls


def _may_be_held(server: ApiServer, job: JobView) -> bool:
    has_payer = server.publisher.is_paid or server.money.payer is not None
    return has_payer and bool(job.counts.get(Status.PENDING))


def read_funding_stall(server: ApiServer, reader: LedgerReader, job: JobView) -> Stall | None:
    """Return the lack of gas, ether or a node that keeps a job's paid tasks from workers."""
    if not _may_be_held(server, job):
        return None
    from rendezvous.ledger.money.headroom import read_job_hold  # an unpaid root imports no payment code

    hold = read_job_hold(reader, job.id)
    if hold is None:
        return None
    return Stall(code=AWAITING_FUNDING, message=to_line(hold.message), hint=to_line(hold.hint))


async def _lacks_renderer(server: ApiServer, job: JobView) -> bool:
    def has_renderer() -> bool:
        return any(RENDER_LABEL in worker.facts.labels for worker in server.fleet.live())

    if job.counts.get(Status.ACTIVE) or not job.counts.get(Status.PENDING) or has_renderer():
        return False
    first = await server.ledger.read(lambda reader: reader.tasks(None, job.id, limit=1).items, brief=True)
    if not (first and RENDER_LABEL in first[0].requires.labels):
        return False
    return not (await sync_remote_workers(server) and has_renderer())


def update_stall_alerts(server: ApiServer) -> None:
    """Keep an alert active for each stalled or duplicated worker. An outage of the root explains all stalls."""
    problems = {} if find_outages(server) else _find_worker_problems(server)
    server.alerts.end_all_except(WORKER_STALLED, problems)
    for worker, stall in problems.items():
        server.alerts.begin(WORKER_STALLED, stall.message, hint=stall.hint, subject=worker)
    _update_duplicate_alerts(server)


def _update_duplicate_alerts(server: ApiServer) -> None:
    names = {id_of(worker.ref): worker.name for worker in server.fleet.live() if server.fleet.is_duplicated(worker)}
    server.alerts.end_all_except(DUPLICATE_IDENTITY.code, names)
    for subject, name in names.items():
        message = f"worker {name} runs from several copies of one data directory; only one of them gets tasks"
        server.alerts.begin(DUPLICATE_IDENTITY.code, message, hint=DUPLICATE_IDENTITY.hint, subject=subject)


def explain_stall(worker: Worker, refusal: Refusal | None) -> Refusal | None:
    """Return the worker's own reason for taking no tasks, unless the scheduler's would outlast it."""
    if worker.stall is None or (refusal is not None and refusal.code in _LASTING_REFUSALS):
        return refusal
    message = f"{_describe(worker, worker.stall)}; {worker.stall.hint}"
    return Refusal(RefusalCode.WORKER_STALLED, message, details={"stall": worker.stall.code})


def _find_worker_problems(server: ApiServer) -> dict[str, Stall]:
    return {
        id_of(worker.ref): Stall(code=stall.code, message=_describe(worker, stall), hint=stall.hint)
        for worker in server.fleet.live()
        if (stall := worker.stall) is not None and not stall.is_planned
    }


def _describe(worker: Worker, stall: Stall) -> str:
    return to_line(
        f"worker {worker.name} {'takes no new tasks' if stall.is_planned else 'is stalled'}: {stall.message}"
    )
