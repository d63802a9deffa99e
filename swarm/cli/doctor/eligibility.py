"""Checks of a local worker from the root's point of view: its session, gossip, and eligibility for tasks."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, Final

from msgspec import Meta

from swarm.cli.doctor.finding import Finding, ok, warning, wrong
from swarm.content.manifest import RENDER_LABEL
from swarm.model import RefusalCode
from swarm.system.text.counts import number_of
from swarm.system.text.durations import age
from swarm.wire import ErrorBody, Response
from swarm.wire.workers import DUPLICATE_IDENTITY, Stall

#: A worker takes a while to start its peer, and the root announces itself only every 10 s.
STARTUP_GRACE_S: Final = 60.0
_RATE_LIMITS: Final = frozenset({RefusalCode.HOST_PACED, RefusalCode.HOST_BUSY})


class _Stats(Response, frozen=True):
    uptime_s: float = 0.0
    peers: int = 0


class _Worker(Response, frozen=True):
    """A subset of an item of ``GET /v1/workers``."""

    status: str
    slots: int
    free: int
    active: int
    last_seen_s: float | None = None
    gossip: bool = False
    session: bool = False
    stats: _Stats = _Stats()
    stall: Stall | None = None
    labels: tuple[str, ...] = ()


class WorkerDiagnostics(Response, frozen=True):
    """The response to ``GET /v1/standing``."""

    worker: _Worker
    next_tasks: int
    may_have: int
    refusals: Annotated[tuple[ErrorBody, ...], Meta(max_length=100)] = ()
    addrs: tuple[str, ...] = ()
    is_duplicated: bool = False


def check_diagnostics(diagnostics: WorkerDiagnostics) -> Iterator[Finding]:
    """Check the root's diagnostics for a running worker."""
    if diagnostics.is_duplicated:
        yield wrong("identity", DUPLICATE_IDENTITY.message, DUPLICATE_IDENTITY.hint)
    worker = diagnostics.worker
    if worker.last_seen_s is None:
        yield warning("session", "the root has not seen this worker yet", "retry in a minute, then check its log")
        return
    if worker.status == "offline":
        message = f"the root has not seen this worker for {age(worker.last_seen_s)}"
        yield wrong("session", message, "check the worker's log")
        return
    if worker.session:
        yield ok("session", "open")
    else:
        yield warning(
            "session",
            "no WebSocket session; the worker polls over HTTP",
            "if its log has websocket_does_not_pass, enable WebSocket upgrades in the proxy in front of "
            "the root; otherwise its session is with another root",
        )
    yield _check_gossip(diagnostics)
    if RENDER_LABEL in worker.labels:
        yield ok("render", "on; this worker runs sites' JavaScript in a browser")
    yield _check_work(diagnostics)


def _check_gossip(diagnostics: WorkerDiagnostics) -> Finding:
    worker = diagnostics.worker
    if worker.gossip:
        return ok("gossip", f"received recently; {number_of(worker.stats.peers, 'peer')}")
    if worker.stats.uptime_s < STARTUP_GRACE_S:
        return ok("gossip", "none yet; the worker has just started")
    if not diagnostics.addrs:
        return ok("gossip", "off; tasks come only from the API")
    message = f"none received from {number_of(worker.stats.peers, 'peer')}; tasks come only from the API"
    return warning("gossip", message, "see the peer port check, and this worker's peers in: swarm-worker status")


def _check_work(diagnostics: WorkerDiagnostics) -> Finding:
    worker = diagnostics.worker
    if worker.stall is not None:
        report = warning if worker.stall.is_planned else wrong
        return report("work", f"not taking tasks: {worker.stall.message}", worker.stall.hint)
    if worker.active:
        return ok("work", f"{number_of(worker.active, 'task')} running in {number_of(worker.slots, 'slot')}")
    if not worker.free:
        return warning("work", "the worker is not accepting tasks", "see the idle events in its log")
    if not diagnostics.next_tasks:
        return ok("work", "no task is ready")
    if diagnostics.may_have:
        return ok("work", "a task is about to be assigned")
    reasons = "; ".join(refusal.message for refusal in diagnostics.refusals)
    if diagnostics.refusals and all(refusal.code in _RATE_LIMITS for refusal in diagnostics.refusals):
        return ok("work", f"waiting for a site's rate limit: {reasons}")
    message = f"this worker is not eligible for the next tasks ({diagnostics.next_tasks}): {reasons}"
    return warning(
        "work",
        message,
        "check its labels, plugins, hosts and --min-reward; other causes are temporary or set by the operator",
    )
