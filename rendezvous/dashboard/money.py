"""The page that lists the payer's on-chain transactions."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from rendezvous.api.http.integers import whole_number
from rendezvous.api.resources import ApiServer
from rendezvous.dashboard.page import Page, PageRequest, PageRoute
from rendezvous.funding import uncovered_tasks
from swarm.model import Refusal, RefusalCode
from swarm.wire import MAX_INT

if TYPE_CHECKING:
    from rendezvous.ledger.reader import LedgerReader

PAGE_SIZE: Final = 50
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


async def money(server: ApiServer, request: PageRequest) -> Page | Refusal:
    """List transactions, newest first."""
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
            "ethereum": ethereum,
            "transactions": transactions[:PAGE_SIZE],
            "next": transactions[PAGE_SIZE - 1].nonce if len(transactions) > PAGE_SIZE else None,
            "states": STATES,
            "kinds": KINDS,
        },
    )


MONEY: Final[tuple[PageRoute, ...]] = (PageRoute(path="/money", handler=money, live=True, tab="Money", is_paid=True),)
