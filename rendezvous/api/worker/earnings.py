"""``GET /v1/earnings``: a worker's own rewards."""

from __future__ import annotations

from rendezvous.api.http.request import Call
from rendezvous.api.resources import ApiServer
from swarm.model import Refusal, RefusalCode
from swarm.wire.payments import EarningsView


async def earnings(server: ApiServer, call: Call) -> EarningsView | Refusal:
    """Get the paid and pending rewards of your worker's payout address."""
    if (worker := call.identity.worker) is None:
        return Refusal(RefusalCode.FORBIDDEN, "this API key does not belong to a worker; enrol first")
    payee = call.identity.payout or worker.address
    found = await server.money.read_earnings([payee])
    return found.get(payee, EarningsView(paid_wei="0", pending_wei="0", rewards=0))
