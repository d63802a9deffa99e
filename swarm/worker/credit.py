"""The worker's copy of its credit, which the root keeps."""

from __future__ import annotations

from typing import Final

import structlog
import trio

from swarm.api.client import ApiClient
from swarm.errors import ApiError, SwarmError
from swarm.model import RefusalCode
from swarm.wire.credit import CreditView
from swarm.worker.dispatch import Counters
from swarm.worker.status import REFRESH_INTERVAL_S

__all__: list[str] = []

log = structlog.get_logger()

#: The time between two requests while results arrive. A root may have thousands of workers.
INTERVAL_S: Final = 30.0


class CreditWatch:
    """The task that gives the root the owner's name, and reads the worker's totals into ``credit``."""

    def __init__(self, api: ApiClient, name: str | None, counters: Counters) -> None:
        self.credit: CreditView | None = None
        self._api: Final = api
        self._name: Final = name
        self._counters: Final = counters

    async def run(self) -> None:
        """Ask at the start, after new results, and once more for those that were still on their way."""
        counted = None
        while True:
            tasks_done = self._counters.tasks_done
            if tasks_done == counted or not self._api.connected:
                await trio.sleep(REFRESH_INTERVAL_S)
                continue
            try:
                self.credit = await self._api.update_credit(self._name)
                if tasks_done:
                    await trio.sleep(INTERVAL_S)
                    if tasks_done == self._counters.tasks_done:
                        self.credit = await self._api.update_credit(self._name)
                counted = tasks_done
            except SwarmError as exc:
                if isinstance(exc, ApiError) and exc.code == RefusalCode.NOT_FOUND:
                    break
                await trio.sleep(INTERVAL_S)
        if self._name is not None:
            log.warning("credit_unavailable", reason="the root is older than 0.7.0")
