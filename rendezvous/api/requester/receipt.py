"""``GET /v1/tasks/{id}/receipt``: the worker's signed completion and the root's signed acceptance.

The root signs on the first request, using only data from the ledger, and stores the signature.
"""

from __future__ import annotations

from rendezvous.api.http.envelope import copy_as
from rendezvous.api.http.request import Call
from rendezvous.api.resources import ApiServer
from rendezvous.ledger.models.ops import KeepAcceptance
from swarm.model import Refusal, RefusalCode, Role, Status
from swarm.wire import Acceptance, Completion, Receipt, TaskView, decode, encode


async def receipt(server: ApiServer, call: Call) -> Receipt | Refusal:
    """Get the signed receipt of a completed task.

    A receipt contains the worker's signed completion and the root's acceptance. It is available to the task's owner,
    its worker and operators.
    """
    task, caller = call.path("id"), call.identity
    worker = caller.worker.address if caller.worker is not None else None
    owner = caller.owner if caller.role is Role.REQUESTER else None
    signed = await server.ledger.read(lambda reader: reader.receipt(task, owner=owner, worker=worker))
    if signed is None:
        view = await server.ledger.read(lambda reader: reader.task(task, owner))
        visible = view if view is not None and worker in {None, view.assignee} else None
        return Refusal(RefusalCode.NOT_FOUND, _explain_missing_receipt(task, visible))
    completion = copy_as(Completion, signed, network=server.publisher.charter.network_id)
    if signed.acceptance is not None:
        return Receipt(v=1, completion=completion, acceptance=decode(signed.acceptance, Acceptance))
    acceptance = server.accept(completion, signed.reward_wei, signed.accepted_at)
    await server.ledger.call(copy_as(KeepAcceptance, signed, acceptance=encode(acceptance).decode()))
    return Receipt(v=1, completion=completion, acceptance=acceptance)


def _explain_missing_receipt(task: str, view: TaskView | None) -> str:
    if view is None:
        return f"task {task[:40]} not found"
    if view.status != Status.COMPLETED:
        return f"task {task} is {view.status}; only completed tasks have a receipt"
    if not int(view.reward_wei):
        return (
            f"task {task} has no receipt because it has no reward; unpaid tasks get one only if the root "
            "was running with --receipts all and the worker signed the result"
        )
    return f"task {task} has no receipt because its worker did not sign the result"
