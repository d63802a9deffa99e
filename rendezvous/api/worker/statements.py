"""The endpoint through which a worker tells a restored root about the work that the backup lacks."""

from __future__ import annotations

from rendezvous.api.http.request import Posted
from rendezvous.api.resources import ApiServer
from rendezvous.ledger.models.ops import LeaseRef
from rendezvous.ledger.recovery import SubmitStatement
from swarm.model import Refusal, RefusalCode
from swarm.protocol.statements import Statement, StatementRequest


async def submit_statement(server: ApiServer, call: Posted[Statement]) -> StatementRequest | Refusal:
    """After a restore, report the results that you have kept and the IOUs that you hold. Paid work waits for this."""
    worker, page = call.identity.worker, call.body
    if worker is None:
        return Refusal(RefusalCode.FORBIDDEN, "this API key does not belong to a worker; enrol first")
    await server.polls.expect_earnings(call.identity.payout or worker.address, page.voucher)
    results = tuple(LeaseRef(result.task, result.fence) for result in page.results)
    op = SubmitStatement(worker=worker, results=results, ious=page.ious, is_last=page.is_last)
    return StatementRequest(after_fence=await server.ledger.call(op))
