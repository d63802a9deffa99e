"""The page that shows the payer's balances, totals and on-chain transactions."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from rendezvous.alerts.funding import uncovered_tasks
from rendezvous.api.http.integers import whole_number
from rendezvous.api.resources import ApiServer
from rendezvous.dashboard.page import Page, PageRequest
from rendezvous.ledger.reader import LedgerReader
from swarm.eth.amounts import format_eth
from swarm.model import Refusal, RefusalCode, Wei
from swarm.wire import MAX_INT

PAGE_SIZE: Final = 50
#: Per transaction.
MAX_LISTED_PAYEES: Final = 3
#: Transaction state → label and badge style.
STATES: Final[Mapping[str, tuple[str, str]]] = {
    "signed": ("signed", "busy"),
    "sent": ("sent", "busy"),
    "mined": ("mined", "busy"),
    "final": ("final", "good"),
    "buried": ("final", "good"),
    "reverted": ("reverted, resent", "bad"),
    "foreign": ("replaced", "bad"),
    "abandoned": ("replaced", "bad"),
}
#: Intent kind → label.
KINDS: Final[Mapping[str, str]] = {
    "create": "tasks funded",
    "complete": "tasks paid",
    "fail": "tasks refunded",
    "deposit": "deposits",
    "withdraw": "withdrawals",
    "fund": "channels funded",
    "exit": "channels closing",
    "close": "channels closed",
    "payout": "channel payouts",
}
#: These intents name the total that a balance should reach, so their transaction may move less.
_CUMULATIVE_KINDS: Final = frozenset({"deposit", "fund", "payout"})
_PLURAL: Final = re.compile(r"s\b")


async def money(server: ApiServer, request: PageRequest) -> Page | Refusal:
    """Show balances and totals, and list transactions, newest first. This makes no RPC call."""
    ethereum = server.publisher.charter.ethereum
    if ethereum is None or ethereum.payer is None:
        return Refusal(RefusalCode.UNPAID_SWARM, "payments are not enabled for this swarm; see docs/paying.md")
    payer, before = ethereum.payer, whole_number(request.query("before"), at_most=MAX_INT)

    def load(reader: LedgerReader) -> dict[str, Any]:
        from rendezvous.money.reader import MoneyReader

        money_reader = MoneyReader(reader)
        return {
            "sender": money_reader.sender(payer),
            "transactions": money_reader.sent(payer, before=MAX_INT if before is None else before, limit=PAGE_SIZE + 1),
            "waiting": uncovered_tasks(reader, payer),
        }

    context = await server.ledger.read(load)
    transactions = context.pop("transactions")
    return Page(
        "money.html",
        {
            **context,
            "totals": await server.money.read_totals(wait=False),
            "ethereum": ethereum,
            "chain": server.chain_seen(),
            "amounts": _describe_amounts,
            "max_payees": MAX_LISTED_PAYEES,
            "transactions": transactions[:PAGE_SIZE],
            "next": transactions[PAGE_SIZE - 1].nonce if len(transactions) > PAGE_SIZE else None,
            "states": STATES,
            "contents": _describe_contents,
        },
    )


def _describe_contents(counts: Mapping[str, int]) -> str:
    """Describe a transaction's intents, as in "1 task paid, 2 tasks refunded"."""
    return ", ".join(
        f"{count} {_PLURAL.sub('', KINDS[kind]) if count == 1 else KINDS[kind]}" for kind, count in counts.items()
    )


def _describe_amounts(amounts_wei: Mapping[str, Wei]) -> str:
    """Describe a transaction's amounts, in the order of its contents."""
    return ", ".join(
        f"{'up to ' * (kind in _CUMULATIVE_KINDS)}{format_eth(wei)}" for kind, wei in amounts_wei.items() if wei
    )
