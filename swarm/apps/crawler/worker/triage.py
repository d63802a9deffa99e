"""The step between execution and upload that finds out whether the page, the site or the worker caused a failure."""

from __future__ import annotations

from http import HTTPStatus

import attrs
import trio

from swarm.apps.crawler.worker.network_check import NetworkCheck
from swarm.apps.crawler.worker.selfcheck import REACHED_REASONS
from swarm.apps.crawler.worker.site_check import SiteCheck
from swarm.content.calls import is_call
from swarm.model import NETWORK_REASONS, Reason
from swarm.worker.dispatch import Dispatch
from swarm.worker.leasing.state_machine import StateMachine
from swarm.worker.results import Deferred, Executed, Failure, Result


@attrs.frozen
class Triage:
    """A filter for results on their way to the upload step.

    Args:
        nursery: runs network checks, so that they do not occupy a slot.
    """

    machine: StateMachine
    dispatch: Dispatch
    network: NetworkCheck
    sites: SiteCheck
    nursery: trio.Nursery

    async def take(self, result: Result) -> None:
        """Pass a result on, after any check that it needs."""
        task = result.grant.task
        if self.machine.is_terminated and isinstance(result, Failure) and is_call(task.kind, has_urls=bool(task.urls)):
            result = Deferred(grant=result.grant, detail=f"the worker is stopping: {result.detail}", retry_after_s=0.0)
        elif not task.urls or not self.machine.has_fetched(result.grant.fence):
            pass  # a check must not contact a site that the worker itself never requested
        elif isinstance(result, Executed):
            self._record_responses(result)
        elif isinstance(result, Failure) and result.reason in NETWORK_REASONS:
            self.dispatch.free_slot(result.grant.fence)
            self.nursery.start_soon(self._check_network, result)
            return
        elif isinstance(result, Failure) and result.reason in REACHED_REASONS:
            self.network.record_response(task, ran_s=result.ran_s)
            if result.reason == Reason.FORBIDDEN and await self.sites.is_blocked(task):
                detail = f"{result.detail[:400]}, and the site refuses other pages too"
                result = attrs.evolve(result, reason=Reason.BLOCKED, detail=detail)
        await self.dispatch.uploads.take(result)

    def _record_responses(self, result: Executed) -> None:
        for outcome in result.manifest.outcomes:
            if outcome.status is None:
                continue
            self.network.record_response(result.grant.task, ran_s=result.ran_s)
            if outcome.status < HTTPStatus.BAD_REQUEST:
                self.sites.record_page(result.grant.task, outcome.url)

    async def _check_network(self, result: Failure) -> None:
        is_down = await self.network.is_down(result.grant.task)
        await self.dispatch.uploads.take(attrs.evolve(result, network_down=is_down))
