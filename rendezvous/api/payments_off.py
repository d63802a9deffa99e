"""The waiting tasks and owed rewards of a swarm that has paid before, but whose root runs without ``--rpc``."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final

from rendezvous.api.resources import ApiServer
from rendezvous.ledger.ledger import Ledger
from swarm.errors import LedgerUnavailable

PAYMENTS_OFF: Final = "payments_off"
#: Tasks that were funded earlier can still earn rewards.
CHECK_INTERVAL_S: Final = 30.0


async def hold_unfunded_tasks(ledger: Ledger, *, unless_claimed: bool = False) -> None:
    """Keep unfunded paid tasks from workers, until a root that pays releases them.

    With ``unless_claimed``, do nothing while another root of the cluster has the wallet.
    """
    payer = await ledger.read(lambda reader: reader.find_last_payer())
    if payer is None:
        return
    from rendezvous.ledger.money.ops import Hold, HoldUnfunded  # an unpaid root loads no payment code

    hold = Hold(
        message="paid tasks are waiting, because the root's payments are off",
        hint="they continue when the operator restarts the root with --rpc URL",
    )
    await ledger.call(HoldUnfunded(hold=hold, unless_claimed=payer if unless_claimed else None))


async def watch_owed_rewards(server: ApiServer) -> None:
    """Update the hold and the alert until cancelled. Return if this root pays, or if the swarm has never paid."""
    while server.publisher.payer is None:
        with contextlib.suppress(LedgerUnavailable):  # the outage has its own alert
            if await server.money.find_payer() is None:
                return
            await hold_unfunded_tasks(server.ledger, unless_claimed=True)
            await update_owed_alert(server)
        await asyncio.sleep(CHECK_INTERVAL_S)


async def update_owed_alert(server: ApiServer) -> None:
    """Raise or resolve the alert of a root that does not pay."""
    from swarm.eth.amounts import format_eth  # an unpaid root loads no payment code

    totals = await server.money.read_totals()
    if totals is None or not totals.owed_wei:
        server.alerts.end(PAYMENTS_OFF)
        return
    message = f"workers are owed {format_eth(totals.owed_wei)}, but payments are off"
    server.alerts.begin(PAYMENTS_OFF, message, hint="restart the root with --rpc URL")
