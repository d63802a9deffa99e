"""The page that shows the payer's balances, totals and on-chain transactions."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from rendezvous.alerts.funding import uncovered_tasks
from rendezvous.alerts.watch import RECOVERY_WAITS
from rendezvous.api.http.integers import whole_number
from rendezvous.api.payments_off import PAYMENTS_OFF
from rendezvous.api.resources import ApiServer
from rendezvous.chain.recovery import NONCE_UNCHECKED
from rendezvous.chain.view import ChainAlertCode
from rendezvous.dashboard.page import Page, PageRequest
from rendezvous.dashboard.problems import Problem, from_alerts
from rendezvous.dashboard.rendering import sentence
from rendezvous.ledger.money.ops import Sender
from rendezvous.ledger.money.reader import MoneyReader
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
_ALERT_CODES: Final = frozenset({*ChainAlertCode, NONCE_UNCHECKED, PAYMENTS_OFF, RECOVERY_WAITS})
_PLURAL: Final = re.compile(r"s\b")


async def money(server: ApiServer, request: PageRequest) -> Page | Refusal:
    """Show balances and totals, and list transactions, newest first. This makes no RPC call."""
    payer = await server.money.find_payer()
    if payer is None:
        return Refusal(RefusalCode.UNPAID_SWARM, "payments are not enabled for this swarm; see docs/paying.md")
    before = whole_number(request.query("before"), at_most=MAX_INT)

    def load(reader: LedgerReader) -> dict[str, Any]:
        money_reader = MoneyReader(reader)
        return {
            "sender": money_reader.sender(payer),
            "transactions": money_reader.sent(payer, before=MAX_INT if before is None else before, limit=PAGE_SIZE + 1),
            "waiting": uncovered_tasks(reader, payer),
        }

    context = await server.ledger.read(load)
    transactions = context.pop("transactions")
    is_chain_lost = server.alerts.is_active(ChainAlertCode.CHAIN_LOST)
    return Page(
        "money.html",
        {
            **context,
            "totals": await server.money.read_totals(wait=False),
            "payer": payer,
            "ethereum": server.publisher.charter.ethereum,
            "problems": _list_problems(server, context["sender"]),
            "is_chain_lost": is_chain_lost,
            "chain": None if is_chain_lost else server.chain_seen(),
            "node": server.node_status(),
            "amounts": _describe_amounts,
            "max_payees": MAX_LISTED_PAYEES,
            "transactions": transactions[:PAGE_SIZE],
            "next": transactions[PAGE_SIZE - 1].nonce if len(transactions) > PAGE_SIZE else None,
            "states": STATES,
            "contents": _describe_contents,
        },
    )


def _list_problems(server: ApiServer, sender: Sender | None) -> list[Problem]:
    """Return the payment alerts, and the obstacles that have no alert yet."""
    alerts = [alert for alert in server.alerts.active if alert.code in _ALERT_CODES]
    problems = list(from_alerts(alerts, is_running=lambda job: False))
    if sender is not None and sender.stopped and not server.alerts.is_active(ChainAlertCode.SENDER_STOPPED):
        problems.append(Problem(message=f"Payments have stopped: {sender.stopped}"))
    if (error := server.node_status().error) and not server.alerts.is_active(ChainAlertCode.CHAIN_UNREACHABLE):
        problems.append(Problem(message=sentence(error), hint="Payments resume when it responds."))
    return problems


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
