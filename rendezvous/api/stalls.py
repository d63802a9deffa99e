"""The conditions that stop jobs from making progress: outages of the root, and stalls that workers report."""

from __future__ import annotations

from itertools import islice
from typing import Final

from rendezvous.alerts.watch import LEDGER_UNAVAILABLE, STORE_FULL, STORE_UNAVAILABLE
from rendezvous.api.operator.workers import id_of
from rendezvous.api.resources import ApiServer
from rendezvous.fleet import Worker
from swarm.model import Refusal, RefusalCode
from swarm.wire.workers import Stall, to_line

__all__: list[str] = []

#: The alert code.
WORKER_STALLED: Final = RefusalCode.WORKER_STALLED.value
#: A job's status lists this many stalled workers. Workers that stall together usually share a cause.
MAX_LISTED_WORKERS: Final = 3
_OUTAGES: Final = frozenset({LEDGER_UNAVAILABLE, STORE_FULL, STORE_UNAVAILABLE})
_LASTING_REFUSALS: Final = frozenset({RefusalCode.DECLINED, RefusalCode.KIND_UNSUPPORTED, RefusalCode.REQUIRES_UNMET})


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


def update_stall_alerts(server: ApiServer) -> None:
    """Keep an alert active for each stalled worker, unless an outage of the root explains them all."""
    problems = {} if find_outages(server) else _find_worker_problems(server)
    server.alerts.end_all_except(WORKER_STALLED, problems)
    for worker, stall in problems.items():
        server.alerts.begin(WORKER_STALLED, stall.message, hint=stall.hint, subject=worker)


def explain_stall(worker: Worker, refusal: Refusal | None) -> Refusal | None:
    """Return the worker's own reason for taking no tasks, unless the scheduler's would outlast it."""
    if worker.stall is None or (refusal is not None and refusal.code in _LASTING_REFUSALS):
        return refusal
    return Refusal(RefusalCode.WORKER_STALLED, f"{_describe(worker, worker.stall)}; {worker.stall.hint}")


def _find_worker_problems(server: ApiServer) -> dict[str, Stall]:
    return {
        id_of(worker.ref): Stall(code=stall.code, message=_describe(worker, stall), hint=stall.hint)
        for worker in server.fleet.live()
        if (stall := worker.stall) is not None and not stall.is_planned
    }


def _describe(worker: Worker, stall: Stall) -> str:
    return to_line(f"worker {worker.name} is {'idle' if stall.is_planned else 'stalled'}: {stall.message}")
