"""A worker's concurrency limits, derived from its settings and its file descriptor limit."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import attrs

from swarm.executors.families import get_family
from swarm.system.process.descriptors import raise_descriptor_limit
from swarm.wire import MAX_SLOTS
from swarm.worker.settings import WorkerSettings

HOST_CONCURRENCY: Final = 16
#: The number of concurrent tasks where more may be unsafe: for plugins, and with a root that has no per-host limits.
SAFE_SLOTS: Final = 8
#: Up to three connection attempts, and an idle connection to another host.
DESCRIPTORS_PER_REQUEST: Final = 4
#: For the journal, the parsers, the root and peers.
RESERVED_DESCRIPTORS: Final = 128


@attrs.frozen(kw_only=True)
class Concurrency:
    """The limits on a worker's requests and tasks.

    Args:
        requests: the number of requests in flight.
        per_host: the same for one host, or None for no separate limit.
        slots: a fixed number of concurrent tasks, or None to run as many as the requests need.
        plugin_kinds: the task kinds whose executors are not built in.
        paid_slots: the number of concurrent tasks if they are paid by voucher, which limits the work done on credit.
        tabs: the number of pages that the browser renders at once, or None if there is no browser.
        processes: the number of child processes for ``@swarm.task`` functions, or 0 if there are no functions.
    """

    requests: int
    per_host: int | None = None
    slots: int | None = None
    plugin_kinds: tuple[str, ...] = ()
    paid_slots: int = MAX_SLOTS
    tabs: int | None = None
    processes: int = 0


def resolve_concurrency(settings: WorkerSettings, executors: Mapping[str, object]) -> Concurrency:
    """Fill in the defaults, raising the process's soft limit on file descriptors if they need it."""
    wanted = settings.concurrency
    descriptors = raise_descriptor_limit(2 * (RESERVED_DESCRIPTORS + DESCRIPTORS_PER_REQUEST * MAX_SLOTS))
    affordable = max(
        settings.fixed_slots or SAFE_SLOTS, (descriptors - RESERVED_DESCRIPTORS) // DESCRIPTORS_PER_REQUEST
    )
    families = {kind: get_family(executors.get(kind)) for kind in executors}
    return Concurrency(
        requests=min(wanted, affordable),
        per_host=settings.host_concurrency or (None if settings.fixed_slots else min(wanted, HOST_CONCURRENCY)),
        slots=settings.fixed_slots,
        paid_slots=max(SAFE_SLOTS, settings.max_unpaid),
        tabs=settings.render_tabs if settings.render else None,
        plugin_kinds=tuple(kind for kind, family in families.items() if family.is_plugin),
        processes=max((family.processes for family in families.values()), default=0),
    )
