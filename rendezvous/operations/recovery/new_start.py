"""The alert of a root that has lost its ledger. See ``rendezvous.ledger.new_start``."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final

from rendezvous.alerts.watch import LEDGER_LOST
from rendezvous.api.resources import ApiServer
from rendezvous.ledger.reader import LedgerReader
from rendezvous.store.collect import LEDGER_LOST_HINT, LEDGER_LOST_MESSAGE
from swarm.errors import SwarmError

#: The operator confirms from another process.
CHECK_INTERVAL_S: Final = 2.0


async def watch_new_start(server: ApiServer) -> None:
    """Keep an alert active for as long as the operator has not confirmed a new start."""
    while True:
        with contextlib.suppress(SwarmError):  # an outage has its own alert
            if not await server.ledger.read(LedgerReader.is_new_start_unconfirmed):
                server.alerts.end(LEDGER_LOST)
                return
            message = f"{LEDGER_LOST_MESSAGE}; no block is deleted"
            server.alerts.begin(LEDGER_LOST, message, hint=LEDGER_LOST_HINT.replace("\n", "; "))
        await asyncio.sleep(CHECK_INTERVAL_S)
