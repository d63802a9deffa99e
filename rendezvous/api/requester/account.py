"""``GET /v1/account``: a requester's allowance and the current gas price, used by ``swarm quote``."""

from __future__ import annotations

from typing import Any

import attrs

from rendezvous.api.http.request import Call
from rendezvous.api.resources import ApiServer
from swarm.model import Role
from swarm.wire import AccountView


async def account(server: ApiServer, call: Call) -> AccountView:
    """Get your reward allowance, your spending, your storage limit and the current gas price."""
    caller, ethereum = call.identity, server.publisher.charter.ethereum
    amounts: dict[str, Any] = {}
    if (price := await server.gas_price()) is not None:
        amounts = {name: str(value) if name.endswith("_wei") else value for name, value in attrs.asdict(price).items()}
    if (seen := server.chain_seen()) is not None:
        amounts["funds_wei"] = str(seen.wallet_wei + seen.escrow_wei)
    if ethereum is not None and caller.role is not Role.OPERATOR:
        from rendezvous.ledger.money.reader import MoneyReader, read_money

        allowance = await read_money(server.ledger, MoneyReader.allowance, caller.owner)
        amounts |= {"allowance_wei": str(allowance.granted_wei), "spent_wei": str(allowance.spent_wei)}
    if limit := await server.ledger.read(lambda reader: reader.find_storage_limit(caller.owner), brief=True):
        amounts |= {"stored_bytes": limit.used_bytes, "storage_limit_bytes": limit.limit_bytes}
    workers = None if ethereum is None else server.fleet.live_count()
    return AccountView(
        owner=caller.owner,
        role=caller.role.value,
        ethereum=ethereum,
        workers=workers,
        are_results_public=server.ledger.store_access.is_public,
        **amounts,
    )
