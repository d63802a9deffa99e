"""The limits that a worker sets on its own tasks, per host and for plugins."""

from __future__ import annotations

from swarm.model import Refusal, RefusalCode
from swarm.protocol.poll import ClaimLimits


def is_host_full(limits: ClaimLimits | None, host: str, held: int) -> bool:
    """Return whether a worker that holds this many tasks for a host accepts no more."""
    return limits is not None and held >= limits.hosts.get(host, limits.per_host)


def check_claim_limits(
    limits: ClaimLimits | None, host: str, kind: str, *, host_held: int, plugins_held: int
) -> Refusal | None:
    """Reject a task that the worker could not start soon."""
    if limits is not None and kind in limits.plugin_kinds and plugins_held >= limits.plugin_slots:
        return Refusal(
            RefusalCode.CONCURRENCY_LIMIT,
            f"this worker runs at most {limits.plugin_slots} plugin tasks at once; --slots changes that",
        )
    if is_host_full(limits, host, host_held):
        return Refusal(
            RefusalCode.CONCURRENCY_LIMIT,
            f"this worker already holds {host_held} tasks for {host}; its limit follows --host-concurrency, "
            "and falls when the site slows down",
        )
    return None
