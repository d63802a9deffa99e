"""``POST /v1/credit``: a worker's own credit."""

from __future__ import annotations

import msgspec

from rendezvous.api.http.request import Posted
from rendezvous.api.resources import ApiServer
from rendezvous.ledger.credit import SetCreditName
from swarm.model import Refusal, RefusalCode
from swarm.system.text.names import is_printable_name, normalize_name
from swarm.wire.credit import CreditRequest, CreditView


async def update_credit(server: ApiServer, call: Posted[CreditRequest]) -> CreditView | Refusal:
    """Set the name under which your worker is credited, and get the totals of its accepted tasks."""
    if (worker := call.identity.worker) is None:
        return Refusal(RefusalCode.FORBIDDEN, "this API key does not belong to a worker; enrol first")
    name = call.body.name and normalize_name(call.body.name)
    if name is not None and (not is_printable_name(name) or name != name.strip()):  # an operator could not type it
        return Refusal(RefusalCode.BAD_REQUEST, "the name must be printable, without spaces at its ends")
    found = await server.ledger.read(lambda reader: reader.read_credits([worker]))
    credit = found.get(worker, CreditView(tasks=0, time_s=0.0))
    if credit.name != name:
        await server.ledger.call(SetCreditName(worker=worker, name=name))
    return msgspec.structs.replace(credit, name=name)
