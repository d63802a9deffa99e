"""The worker's copy of its credit, which the root keeps."""

from __future__ import annotations

from typing import Final

import structlog
import trio

from swarm.errors import ApiError, SwarmError
from swarm.model import RefusalCode
from swarm.wire.credit import CreditView
from swarm.worker.api.connection import Connection
from swarm.worker.metrics import Counters
from swarm.worker.status import REFRESH_INTERVAL_S

log = structlog.get_logger()

#: The time between two requests while results arrive. A root may have thousands of workers.
INTERVAL_S: Final = 30.0
_LASTING: Final = (RefusalCode.BAD_REQUEST, RefusalCode.FORBIDDEN)


class CreditWatch:
    """The task that gives the root the owner's name, and reads the worker's totals into ``credit``."""

    def __init__(self, connection: Connection, name: str | None, counters: Counters) -> None:
        self.credit: CreditView | None = None
        self._is_refused = False
        self._connection: Final = connection
        self._name: Final = name
        self._counters: Final = counters

    async def run(self) -> None:
        """Ask in each new session, after new results, and once more for those that were still on their way."""
        asked_for = None
        while True:
            state = self._get_state()
            if state == asked_for or not self._connection.connected:
                await trio.sleep(REFRESH_INTERVAL_S)
                continue
            is_answered = await self._ask()
            if self._counters.tasks_done or not is_answered:
                await trio.sleep(INTERVAL_S)
                is_answered = state == self._get_state() and await self._ask()
            if is_answered:
                asked_for = state

    def _get_state(self) -> tuple[int, int]:
        """Return a value that changes when the totals may have. After a new session, the root may be another one."""
        return self._connection.sessions, 0 if self._is_refused else self._counters.tasks_done

    async def _ask(self) -> bool:
        """Return whether the root has answered, even with a refusal."""
        try:
            self.credit = await self._connection.api.update_credit(self._name)
        except SwarmError as exc:
            if not isinstance(exc, ApiError) or exc.code not in _LASTING:
                return False
            if self._name is not None and not self._is_refused:
                log.warning("credit_unavailable", reason=str(exc))
            self._is_refused = True
        else:
            self._is_refused = False
        return True
