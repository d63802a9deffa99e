"""A watcher that warns the worker's owner when the payout address rejects rewards.

The contract then keeps each reward as a credit, which only that address can withdraw. The root counts it as paid.
"""

from __future__ import annotations

from typing import Final

import structlog
import trio

from swarm.errors import ConfigurationError, RpcError, RpcUnreachable
from swarm.eth.amounts import format_eth
from swarm.eth.chain_reader import display_node_url, open_chain_reader
from swarm.model import Wei
from swarm.worker.payments.voucher_checks import Account

log = structlog.get_logger()

INTERVAL_S: Final = 60.0
#: The interval for an address without code. It accepts every payment, until its owner delegates it to a contract.
PLAIN_INTERVAL_S: Final = 3600.0
CREDIT_HINT: Final = "restart with another --payout; to collect the credit, run: swarm-worker withdraw --credit ADDRESS"


def read_rejected(url: str, account: Account) -> Wei | None:
    """Return the payee's credit, or None if it has no code and so cannot reject ether. Call this from a thread."""
    with open_chain_reader(url) as node:
        node.check_chain(account.escrow.chain_id)
        if node.call("eth_getCode", account.payee, "latest") == "0x":
            return None
        return node.credit(account.escrow.address, account.payee)


async def watch_credit(url: str, account: Account) -> None:
    """Check the payout address periodically, until it has a credit or the watcher is cancelled."""
    while True:
        try:
            credit_wei = await trio.to_thread.run_sync(
                read_rejected,
                url,
                account,
                abandon_on_cancel=True,  # type: ignore[call-arg]  # outdated trio stubs
            )
        except (RpcUnreachable, RpcError, ConfigurationError) as exc:
            log.info("payout_unchecked", node=display_node_url(url), reason=str(exc))
            credit_wei = 0
        if credit_wei:
            log.warning("payout_rejected", payout=account.payee, credit=format_eth(credit_wei), hint=CREDIT_HINT)
            return
        await trio.sleep(PLAIN_INTERVAL_S if credit_wei is None else INTERVAL_S)
