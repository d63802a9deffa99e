"""The limits that a worker sets on its own tasks, per host, for plugins, for functions and for its browser."""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import Final

from swarm.content.manifest import RENDER_LABEL
from swarm.model import Refusal, RefusalCode
from swarm.protocol.poll import ClaimLimits
from swarm.wire.tasks import NO_HOST

#: A task for a host to which the worker has an idle connection ranks as if it were this much older. This is far less
#: than one priority level.
CONNECTED_BONUS_S: Final = 5.0


def are_plugins_full(limits: ClaimLimits | None, kind: str, held: int) -> bool:
    """Return whether a worker that holds this many plugin tasks accepts no more of this kind."""
    return limits is not None and kind in limits.plugin_kinds and held >= limits.plugin_slots


def check_calls(limits: ClaimLimits | None, *, is_call: bool, held: int) -> Refusal | None:
    """Reject a function call that the worker could not start soon."""
    if not is_call or limits is None or limits.call_slots is None or held < limits.call_slots:
        return None
    return Refusal(
        RefusalCode.CONCURRENCY_LIMIT, f"this worker already holds {held} function calls; its limit follows --processes"
    )


def read_max_per_worker(spec: Mapping[str, object]) -> int | None:
    """Return a call's limit per worker. The worker fails a call whose spec is invalid."""
    limit = spec.get("max_per_worker")
    return limit if isinstance(limit, int) and limit >= 1 else None


def check_max_per_worker(limit: int | None, *, held: int) -> Refusal | None:
    """Reject a call if the worker holds as many of its job's calls as the job allows."""
    if limit is None or held < limit:
        return None
    return Refusal(RefusalCode.CONCURRENCY_LIMIT, f"this worker is at the job's limit of {limit} per worker")


def is_browser_full(limits: ClaimLimits | None, labels: Container[str], held: int) -> bool:
    """Return whether a worker that holds this many tasks for its browser accepts no more with these labels."""
    return limits is not None and RENDER_LABEL in labels and held >= limits.render_slots


def check_browser(limits: ClaimLimits | None, labels: Container[str], *, held: int) -> Refusal | None:
    """Reject a task that would wait long for one of the worker's tabs."""
    if not is_browser_full(limits, labels, held):
        return None
    message = f"this worker already holds {held} tasks for its browser; its limit follows --render-tabs"
    return Refusal(RefusalCode.CONCURRENCY_LIMIT, message)


def is_host_full(limits: ClaimLimits | None, host: str, held: int) -> bool:
    """Return whether a worker that holds this many tasks for a host accepts no more."""
    return limits is not None and host != NO_HOST and held >= limits.hosts.get(host, limits.per_host)


def check_claim_limits(
    limits: ClaimLimits | None, host: str, kind: str, *, host_held: int, plugins_held: int
) -> Refusal | None:
    """Reject a task that the worker could not start soon."""
    if are_plugins_full(limits, kind, plugins_held):
        return Refusal(
            RefusalCode.CONCURRENCY_LIMIT,
            f"this worker already holds {plugins_held} tasks for plugin executors; --slots sets its limit",
        )
    if is_host_full(limits, host, host_held):
        return Refusal(
            RefusalCode.CONCURRENCY_LIMIT,
            f"this worker already holds {host_held} tasks for {host}; its limit follows --host-concurrency, "
            "and falls when the site slows down",
        )
    return None
