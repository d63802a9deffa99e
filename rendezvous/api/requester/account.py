"""``GET /v1/account``: a requester's allowance and the current gas price, used by ``swarm quote``."""

from __future__ import annotations

from rendezvous.api.http.request import Call
from rendezvous.api.resources import ApiServer
from swarm.model import Role
from swarm.wire import AccountView


async def account(server: ApiServer, call: Call) -> AccountView:
    """Get your reward allowance, your spending and the chain's current base fee."""
    caller, ethereum = call.identity, server.publisher.charter.ethereum
    amounts: dict[str, str] = {}
    if (base_fee_wei := await server.base_fee_wei()) is not None:
        amounts["base_fee_wei"] = str(base_fee_wei)
    if ethereum is not None and caller.role is not Role.OPERATOR:
        from rendezvous.money.reader import MoneyReader, read_money

        allowance = await read_money(server.ledger, MoneyReader.allowance, caller.owner)
        amounts |= {"allowance_wei": str(allowance.granted_wei), "spent_wei": str(allowance.spent_wei)}
    return AccountView(owner=caller.owner, role=caller.role.value, ethereum=ethereum, **amounts)
