"""The reports on workers that fail calls which other workers complete."""

from __future__ import annotations

import structlog

from rendezvous.api.operator.workers import id_of
from rendezvous.api.resources import ApiServer
from rendezvous.ledger.models.admin_ops import QuarantineView
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.policy.faults import MAX_UNPROVEN_WAIT_S, is_scope
from swarm.content.calls import COMMAND_FUNCTION
from swarm.errors import SwarmError
from swarm.model import JobId
from swarm.stored_text import split_traceback
from swarm.wire.workers import CALL_RETRIED, FUNCTION_FAILS, Stall, to_line

log = structlog.get_logger()


async def find_job_faults(server: ApiServer, job: JobId, *, kind: str | None = None) -> tuple[Stall, ...]:
    """Describe the workers that are blamed for a job's functions, or for the one with this kind."""
    now = server.ledger.now()
    quarantines = await server.ledger.read(lambda reader: reader.job_faults(job, kind=kind, now=now), brief=True)
    return tuple(_describe(server, quarantine) for quarantine in quarantines)


async def find_retries(server: ApiServer, job: JobId) -> tuple[Stall, ...]:
    """Describe one failure of each of a job's functions that is not final yet."""
    now = server.ledger.now()
    retries = await server.ledger.read(lambda reader: reader.list_retries(job, now=now), brief=True)
    return tuple(
        Stall(
            code=CALL_RETRIED,
            message=to_line(f"a call failed on worker {_name(server, worker)}: {split_traceback(error)[0]}"),
            hint=_describe_retry(function),
        )
        for function, (worker, error) in retries.items()
    )


async def update_fault_alerts(server: ApiServer) -> None:
    """Keep an alert active for each worker that is blamed for a function."""
    now = server.ledger.now()
    try:
        quarantines = await server.ledger.read(lambda reader: reader.quarantines(now=now))
    except SwarmError as exc:  # the outage has its own alert
        log.debug("quarantines_unknown", error=str(exc))
        return
    faults = {
        id_of(quarantine.worker): _describe(server, quarantine)
        for quarantine in quarantines
        if is_scope(quarantine.host)
    }
    server.alerts.end_all_except(FUNCTION_FAILS, faults)
    for worker, fault in faults.items():
        server.alerts.begin(FUNCTION_FAILS, fault.message, hint=fault.hint, subject=worker)


def _describe_retry(function: str) -> str:
    if function == COMMAND_FUNCTION:
        minutes = MAX_UNPROVEN_WAIT_S / 60
        return f"It will be retried on another worker. If other jobs hold those, it waits up to {minutes:.0f} minutes"
    return to_line(f"{function}() will be retried on another worker")


def _name(server: ApiServer, ref: WorkerRef) -> str:
    worker = server.fleet.get(ref)
    return ref.address if worker is None else worker.name


def _describe(server: ApiServer, quarantine: QuarantineView) -> Stall:
    return Stall(
        code=FUNCTION_FAILS,
        message=to_line(f"worker {_name(server, quarantine.worker)} {quarantine.why}"),
        hint="the calls go to other workers until its owner has fixed the error",
    )
