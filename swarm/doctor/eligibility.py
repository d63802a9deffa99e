"""How the root sees the worker of this machine: is it there, does it hear gossip, and why does it get no work?"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, Final

from msgspec import Meta

from swarm.doctor.finding import Finding, ok, warning, wrong
from swarm.durations import age
from swarm.wire import Answer, ErrorBody

__all__ = ["Standing", "check_standing"]

#: A root says something every 10 s, and a worker takes a while to open its peer.
YOUNG_S: Final = 60.0


class _Stats(Answer, frozen=True):
    uptime_s: float = 0.0
    peers: int = 0


class _Worker(Answer, frozen=True):
    """As ``GET /v1/workers`` has it."""

    status: str
    slots: int
    free: int
    active: int
    last_seen_s: float | None = None
    gossip: bool = False
    session: bool = False
    stats: _Stats = _Stats()


class Standing(Answer, frozen=True):
    """``GET /v1/standing``."""

    worker: _Worker
    next_tasks: int
    may_have: int
    refusals: Annotated[tuple[ErrorBody, ...], Meta(max_length=100)] = ()
    addrs: tuple[str, ...] = ()


def check_standing(standing: Standing) -> Iterator[Finding]:
    """Look at a worker that runs, as its root sees it."""
    worker = standing.worker
    if worker.last_seen_s is None:
        yield warning("session", "the root hasn't heard this worker yet", "look again in a minute, then at its log")
        return
    if worker.status == "offline":
        said = f"the root hasn't heard this worker for {age(worker.last_seen_s)}"
        yield wrong("session", said, "the worker's log says what it waits for")
        return
    if worker.session:
        yield ok("session", "open")
    else:
        yield warning(
            "session",
            "none: the worker polls for tasks",
            "where its log says websocket_does_not_pass, have the proxy before the door pass WebSockets (Upgrade); "
            "else it has its session with another root",
        )
    yield _check_gossip(standing)
    yield _check_work(standing)


def _check_gossip(standing: Standing) -> Finding:
    worker = standing.worker
    if worker.gossip:
        return ok("gossip", f"heard lately; {worker.stats.peers} peers")
    if worker.stats.uptime_s < YOUNG_S:
        return ok("gossip", "none yet; the worker has just started")
    if not standing.addrs:
        return ok("gossip", "off; tasks come from the door alone")
    said = f"none is heard, with {worker.stats.peers} peers; tasks come from the door alone"
    return warning("gossip", said, "let this machine connect to the root's peer, at its --p2p-listen")


def _check_work(standing: Standing) -> Finding:
    worker = standing.worker
    if worker.active:
        return ok("work", f"{worker.active} tasks run in {worker.slots} slots")
    if not worker.free:
        return warning("work", "the worker takes none now", "its log says why, in the lines idle")
    if not standing.next_tasks:
        return ok("work", "no task is ready")
    if standing.may_have:
        return ok("work", "a task is on its way")
    reasons = "; ".join(refusal.message for refusal in standing.refusals)
    said = f"what is next in line ({standing.next_tasks}) isn't for this worker now: {reasons}"
    return warning(
        "work", said, "give it what it lacks (--label, a plugin); the rest passes, or is the operator's rule"
    )
