"""Grants that the root pushes to workers, without waiting for a poll."""

from __future__ import annotations

import contextlib
import random
from collections.abc import Sequence
from typing import NamedTuple

import attrs
from msgspec.structs import replace

from rendezvous.api.dispatch.poll import grant_of
from rendezvous.api.families.steps import Families
from rendezvous.api.metrics import Metrics
from rendezvous.fleet import matching
from rendezvous.fleet.registry import Fleet
from rendezvous.fleet.worker import Worker
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import Assign, Assignable, Assigned, Submit, SubmitResult
from rendezvous.ledger.policy.families import choose_rules
from swarm.errors import SwarmError
from swarm.model import Refusal
from swarm.protocol.poll import GrantPush


class Recipient(NamedTuple):
    """A worker, and a push without grants that tells it when their leases start."""

    worker: Worker
    push: GrantPush


@attrs.frozen(kw_only=True)
class Pusher:
    """The sender of assigned tasks.

    Args:
        rng: Chooses among the idle workers.
        pushes_to_all: Whether a worker gets tasks even if its last poll asked for none, as in ``--mode assign``.
    """

    _ledger: Ledger
    _fleet: Fleet
    _metrics: Metrics
    _families: Families
    _rng: random.Random
    _pushes_to_all: bool

    async def submit(self, op: Submit) -> SubmitResult | Refusal:
        """Store a submission. If its family allows it, grant tasks to idle workers in the same commit."""
        first = op.tasks[0]
        if not choose_rules(first.kind, first.urls).is_pushed:
            return await self._ledger.call(op)
        idle = matching.list_idle(self._fleet, first.kind, first.requires, owner=op.owner)
        if not self._pushes_to_all:
            idle = [worker for worker in idle if worker.wants_work and worker.takes_unoffered]
        if not idle:
            return await self._ledger.call(op)
        assign, recipients = self.prepare(self._rng.sample(idle, min(len(idle), len(op.tasks))))
        submitted, assigned = self._ledger.call_together(op, assign)
        with contextlib.suppress(SwarmError):  # the workers get the tasks with their next polls
            await self.push(await assigned, recipients)
        return await submitted

    def prepare(self, workers: Sequence[Worker]) -> tuple[Assign, dict[WorkerRef, Recipient]]:
        """Return the operation that assigns tasks to some workers, and the recipients to pass to ``push``."""
        # Read the clock before the ledger does, so that a lease never expires later on the worker than in the ledger.
        now = self._fleet.clock()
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
            granted = await self._families.prepare_grants(assignment.granted, worker.facts)
            worker.set_free(worker.free - len(granted))
            worker.pushed_at = self._fleet.clock()
            for grant in granted:
                self._metrics.count("swarm_grants_total", via=grant.via.value)
            if worker.session is not None:
                grants = tuple(grant_of(grant, self._families.get_robots_rules(grant.task.url)) for grant in granted)
                worker.session.grant(replace(push, grants=grants))
