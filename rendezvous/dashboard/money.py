"""What this swarm's key sent to the chain: each transaction, what it carries, and where it is."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from rendezvous.api.http.integers import whole_number
from rendezvous.api.resources import Door
from rendezvous.dashboard.page import Page, PageRequest, PageRoute
from rendezvous.funding import uncovered_tasks
from swarm.model import Refusal, RefusalCode
from swarm.wire import MAX_INT

if TYPE_CHECKING:
    from rendezvous.ledger.reader import LedgerReader

A_PAGE: Final = 50
#: A transaction's state in words, and how it looks.
STATES: Final[Mapping[str, tuple[str, str]]] = {
    "signed": ("signed", "busy"),
    "sent": ("sent", "busy"),
    "mined": ("in a block", "busy"),
    "final": ("final", "good"),
    "buried": ("final", "good"),
    "reverted": ("failed, sent anew", "bad"),
    "foreign": ("replaced by another one", "bad"),
    "abandoned": ("replaced by another one", "bad"),
}
#: What an intent makes true, in words.
KINDS: Final[Mapping[str, str]] = {
    "create": "tasks funded",
    "complete": "tasks paid",
    "fail": "tasks refunded",
    "deposit": "deposits",
    "withdraw": "withdrawals",
    "fund": "channels funded",
    "exit": "channels closing",
    "close": "channels closed",
    "payout": "workers paid by channel",
}


async def money(door: Door, request: PageRequest) -> Page | Refusal:
    """A page of transactions, the newest first."""
    ethereum = door.site.charter.ethereum
    if ethereum is None or ethereum.payer is None:
        return Refusal(RefusalCode.UNPAID_SWARM, "this swarm pays nothing: docs/paying.md says how it could")
    payer, before = ethereum.payer, whole_number(request.query("before"), at_most=MAX_INT)

    def look(reader: LedgerReader) -> dict[str, Any]:
        from rendezvous.money.reader import MoneyReader

        read = MoneyReader(reader)
        return {
            "sender": read.sender(payer),
            "transactions": read.sent(payer, before=MAX_INT if before is None else before, limit=A_PAGE + 1),
            "waiting": uncovered_tasks(reader, payer),
        }

    found = await door.ledger.read(look)
    sent = found.pop("transactions")
    return Page(
        "money.html",
        {
            **found,
            "ethereum": ethereum,
            "transactions": sent[:A_PAGE],
            "next": sent[A_PAGE - 1].nonce if len(sent) > A_PAGE else None,
            "states": STATES,
            "kinds": KINDS,
        },
    )


MONEY: Final[tuple[PageRoute, ...]] = (PageRoute(path="/money", handler=money, live=True, tab="Money", is_paid=True),)
