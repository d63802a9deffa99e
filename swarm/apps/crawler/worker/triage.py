"""The step between execution and upload that finds out whether the page, the site or the worker caused a failure."""

from __future__ import annotations

import math
from http import HTTPStatus
from typing import Final
from urllib.parse import urlsplit

import attrs
import structlog

from swarm.apps.crawler.worker.network_check import NetworkCheck
from swarm.apps.crawler.worker.selfcheck import REACHED_REASONS, SelfCheck
from swarm.apps.crawler.worker.site_check import SiteCheck
from swarm.model import NETWORK_REASONS, Reason
from swarm.wire.workers import Stall
from swarm.worker.application import Services
from swarm.worker.results import Executed, Failure, Result

log = structlog.get_logger()

HOLD_SELF_CHECK: Final = "hosts known to work are unreachable, so this machine's own network is suspected"
NETWORK_DOWN: Final = Stall(
    code="network_down",
    message="it cannot reach hosts that are known to work",
    hint="check the worker's internet connection and DNS",
)


class Triage:
    """A filter for results on their way to the upload step."""

    def __init__(self, services: Services, network: NetworkCheck, sites: SiteCheck) -> None:
        self._services: Final = services
        self._machine: Final = services.machine
        self._control: Final = services.control
        self._network: Final = network
        self._sites: Final = sites
        self._backoff: Final = SelfCheck(min_hosts=1)
        self._suspected_until = -math.inf

    async def review(self, result: Result) -> Result | None:
        """Return a result after any check that it needs. A check of the network goes on without its slot."""
        task = result.grant.task
        if not task.urls or not self._machine.leases.has_fetched(result.grant.fence):
            pass  # a check must not contact a site that the worker itself never requested
        elif isinstance(result, Executed):
            self._record_responses(result)
        elif isinstance(result, Failure) and result.reason in NETWORK_REASONS:
            self._control.free_slot(result.grant.fence)
            self._services.nursery.start_soon(self._check_network, result)
            return None
        elif isinstance(result, Failure) and result.reason in REACHED_REASONS:
            self._network.record_response(task, ran_s=result.ran_s)
            if result.reason == Reason.FORBIDDEN and await self._sites.is_blocked(task):
                detail = f"{result.detail[:400]}, and the site refuses other pages too"
                result = attrs.evolve(result, reason=Reason.BLOCKED, detail=detail)
        if _is_about_a_site(result):
            self._mark_network_up()
        return result

    def _record_responses(self, result: Executed) -> None:
        for outcome in result.manifest.outcomes:
            if outcome.status is None:
                continue
            self._network.record_response(result.grant.task, ran_s=result.ran_s)
            if outcome.status < HTTPStatus.BAD_REQUEST:
                self._sites.record_page(result.grant.task, outcome.url)

    async def _check_network(self, failure: Failure) -> None:
        if await self._network.is_down(failure.grant.task):
            self._back_off(failure)
        else:
            self._mark_network_up()
            await self._services.intake.take(failure)

    def _mark_network_up(self) -> None:
        """Resume normal work now that the network is known to be up."""
        if self._backoff.succeeded():
            log.info("self_check_passed")
            self._suspected_until = -math.inf
            self._machine.throttle.resume(HOLD_SELF_CHECK)
            self._machine.claims.task_limit = None
            self._machine.timer.wake_up()

    def _back_off(self, failure: Failure) -> None:
        """Release a task that failed because the network is down, and the other unfinished ones."""
        self._services.storage.release(failure.grant.fence)
        now = self._services.clock()
        host = urlsplit(failure.grant.task.urls[0]).hostname or ""
        # Tasks that fail together extend the wait once.
        if now >= self._suspected_until and (wait_s := self._backoff.failed_at(host, failure.reason)) is not None:
            log.warning("own_network_suspected", hosts=self._backoff.failed, reason=failure.reason, wait_s=wait_s)
            self._suspected_until = now + wait_s
            self._machine.claims.task_limit = 1
            self._control.stall(HOLD_SELF_CHECK, NETWORK_DOWN, until=self._suspected_until)
        self._control.release(failure.grant.fence)
        self._services.apply(self._machine.leases.release_unfinished(now))


def _is_about_a_site(result: Result) -> bool:
    """Return whether a result is a site's response, or a failure for which the site is blamed."""
    if isinstance(result, Executed):
        return any(outcome.status is not None for outcome in result.manifest.outcomes)
    return isinstance(result, Failure) and result.reason in REACHED_REASONS | NETWORK_REASONS
