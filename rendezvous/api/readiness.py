"""Can the ledger be written? Tried by writing, since a full disk still lets itself be read.

Whoever asks more often than every few seconds gets the last answer, and who asks while one is being tried waits for
it: a probe that anybody may send never becomes a load on the disk.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from rendezvous.api.http.envelope import or_refusal, refusal_of
from rendezvous.cache import Shared
from rendezvous.ledger.models.ops import Probe
from swarm.errors import LedgerUnavailable
from swarm.model import Refusal

if TYPE_CHECKING:
    from rendezvous.ledger.ledger import Ledger

#: How long an answer is good, seconds: supervisors ask every five to ten.
GOOD_FOR_S: Final = 5.0
#: A commit takes milliseconds; supervisors give up after some seconds.
PATIENCE_S: Final = 3.0


class Readiness:
    """The last answer, and how old it is.

    Args:
        ledger: what is tried.
        clock: monotonic seconds.
    """

    def __init__(self, ledger: Ledger, *, clock: Callable[[], float]) -> None:
        self._ledger = ledger
        self._answers: Shared[Refusal | None] = Shared(for_s=GOOD_FOR_S, clock=clock)

    async def check(self) -> Refusal | None:
        """Why the ledger can't be written; None where it can."""
        return await self._answers.get(None, self._try)

    async def outage(self) -> str | None:
        """Why the ledger can't be written; it is tried only where an operation failed lately."""
        if self._ledger.trouble is not None and await self.check() is None:
            self._ledger.trouble = None
        return self._ledger.trouble

    async def _try(self) -> Refusal | None:
        try:
            async with asyncio.timeout(PATIENCE_S):
                return await or_refusal(self._ledger.call(Probe()))
        except TimeoutError:
            return refusal_of(LedgerUnavailable("the ledger", f"nothing was written within {PATIENCE_S:g} s"))
