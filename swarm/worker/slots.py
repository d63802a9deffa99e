"""The slots, which take each grant through its execution and the applications' review to the outbox."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import attrs
import trio

import swarm
from swarm.executors.registry import Executors
from swarm.model import Reason
from swarm.protocol.poll import Grant
from swarm.system.process.logs import working_on
from swarm.worker.application import WorkerApplication
from swarm.worker.execute import run_grant
from swarm.worker.leasing.executions import Executions
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.outbox.intake import Intake
from swarm.worker.outbox.storage import Storage
from swarm.worker.results import Deferred, Failure, Result
from swarm.worker.tools import ToolFactory
from swarm.worker.traffic import Traffic, find_oversized, reserve_result

_VERSIONS: Final = {"swarm": swarm.__version__}


@attrs.frozen(kw_only=True)
class Slots:
    """What all slots share. Each call of ``run`` is one slot."""

    _machine: StateMachine
    _executors: Executors
    _tools: ToolFactory
    _executions: Executions
    _applications: Sequence[WorkerApplication]
    _storage: Storage
    _intake: Intake
    _traffic: Traffic | None
    _clock: Callable[[], float]

    async def run(self, grants: trio.MemoryReceiveChannel[Grant]) -> None:
        """Execute grants one at a time, until the channel closes."""
        async for grant in grants:
            if not self._machine.leases.started(grant.fence, grant.task.id):
                continue  # its lease has already ended
            with working_on(grant.task.id, grant.fence):
                result = await self._execute(grant)
                if result is None:
                    self._storage.release(grant.fence)
                    continue
                with reserve_result(self._traffic, result) as admitted:
                    await self._deliver(admitted)

    async def _execute(self, grant: Grant) -> Result | None:
        """Return a grant's result, or None if it was stopped."""
        if objection := find_oversized(self._traffic, grant.task.id):
            return Failure(grant=grant, reason=Reason.WORKER_DECLINED, detail=objection)
        result = await run_grant(
            grant,
            self._executors,
            self._tools.build,
            versions=_VERSIONS,
            executions=self._executions,
            clock=self._clock,
        )
        if isinstance(result, Deferred) and result.is_kind_lost:
            self._machine.handshake.withdraw_kind(grant.task.kind)
        return result

    async def _deliver(self, result: Result) -> None:
        for application in self._applications:
            reviewed = await application.review(result)
            if reviewed is None:
                return
            result = reviewed
        await self._intake.take(result)
