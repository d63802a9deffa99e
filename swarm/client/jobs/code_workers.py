"""Explanations of why sent code does not run. A program submits no task until a worker accepts its code."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final

from swarm.content.calls import CODE_KIND, accepts_sender
from swarm.system.text.counts import list_names
from swarm.system.text.ids import shorten_address
from swarm.system.text.terminal import escape_line

if TYPE_CHECKING:
    from swarm.client.client import Client
    from swarm.wire import JobView

ACCEPT_HINT: Final = "a worker's owner can restart it with --accept-code"


def describe_refusing_workers(workers: Iterable[Mapping[str, Any]], sender: str) -> str | None:
    """Name the online workers that do not accept a requester's code, if there are any."""
    names = sorted(
        escape_line(worker.get("name") or shorten_address(worker["address"]))
        for worker in workers
        if worker.get("status") != "offline" and not _accepts(worker, sender)
    )
    if not names:
        return None
    state = "is online, but accepts" if len(names) == 1 else "are online, but accept"
    return f"{list_names(names)} {state} no code from {sender}"


def has_accepting_worker(workers: Iterable[Mapping[str, Any]], sender: str) -> bool:
    return any(worker.get("status") != "offline" and _accepts(worker, sender) for worker in workers)


def may_send_code(client: Client) -> bool:
    return client.kind_support(CODE_KIND).may_send_code


def explain_empty_job(client: Client, job: JobView) -> tuple[str, str] | None:
    """Return the reason and the remedy if an open job without tasks may be waiting for a worker to accept its code."""
    if job.owner == client.account().owner and not may_send_code(client):  # its program would have failed
        return None
    workers = list(client.workers())
    if has_accepting_worker(workers, job.owner):
        return None
    if refusal := describe_refusing_workers(workers, job.owner):
        return refusal, ACCEPT_HINT
    return "no worker is online", "to start one, run: swarm-worker LINK --accept-code"


def _accepts(worker: Mapping[str, Any], sender: str) -> bool:
    return CODE_KIND in worker.get("kinds", {}) and accepts_sender(worker.get("labels", ()), sender)
