"""Grants that the root pushes to workers, without waiting for a poll."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

import attrs
from msgspec.structs import replace

from rendezvous.api.dispatch.poll import grant_of
from rendezvous.api.families.base import Services
from rendezvous.api.families.steps import prepare_grants
from rendezvous.api.metrics import Metrics
from rendezvous.fleet.registry import Fleet
from rendezvous.fleet.worker import Worker
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import Assign, Assignable, Assigned
from swarm.protocol.poll import GrantPush


class Recipient(NamedTuple):
    """A worker, and a push without grants that tells it when their leases start."""

    worker: Worker
    push: GrantPush


@attrs.frozen
class Pusher:
    """The sender of assigned tasks.

    Args:
        rules_of: Returns the cached robots.txt rules for a URL, if any.
        clock: The fleet's monotonic clock.
    """

    _services: Services
    _fleet: Fleet
    _metrics: Metrics
    _get_robots_rules: Callable[[str], str | None] = attrs.field(alias="rules_of")
    _clock: Callable[[], float]

    def prepare(self, workers: Sequence[Worker]) -> tuple[Assign, dict[WorkerRef, Recipient]]:
        """Return the operation that assigns tasks to some workers, and the recipients to pass to ``push``."""
        # Read the clock before the ledger does, so that a lease never expires later on the worker than in the ledger.
        now = self._clock()
        targets, recipients = [], {}
        for worker in workers:
            targets.append(
                Assignable(
                    worker=worker.ref, boot=worker.boot, facts=worker.facts, free=worker.free, slots=worker.slots
                )
            )
            after_s = max(0.0, now - (worker.last_poll or 0.0))
            recipients[worker.ref] = Recipient(worker, GrantPush(worker.boot, worker.poll_n, after_s, grants=()))
        return Assign(workers=tuple(targets)), recipients

    async def push(self, assigned: tuple[Assigned, ...], recipients: dict[WorkerRef, Recipient]) -> None:
        """Send the tasks that the operation has assigned."""
        for assignment in assigned:
            worker, push = recipients[assignment.worker]
            worker.idle_at = None  # if the push is lost, the next poll must reach the ledger
            granted = await prepare_grants(assignment.granted, worker.facts, self._services)
            self._fleet.set_free(worker, worker.free - len(granted))
            worker.pushed_at = self._clock()
            for grant in granted:
                self._metrics.count("swarm_grants_total", via=grant.via.value)
            if worker.session is not None:
                grants = tuple(grant_of(grant, self._get_robots_rules(grant.task.url)) for grant in granted)
                worker.session.grant(replace(push, grants=grants))
