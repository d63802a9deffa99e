"""``GET /v1/standing``: a worker asks how the root sees it, and why it gets no more tasks."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from rendezvous.api.http.envelope import error_body
from rendezvous.api.http.request import Call
from rendezvous.api.operator.workers import WorkerView, view
from rendezvous.api.resources import Door
from swarm.model import Refusal, RefusalCode
from swarm.wire import Answer, ErrorBody

if TYPE_CHECKING:
    from rendezvous.ledger.reader import LedgerReader

#: Tasks that are looked at: each costs as much as ``why`` of one.
LOOKED_AT: Final = 10


class Standing(Answer, frozen=True):
    """A worker, and what the rules say of it and the tasks that go out next."""

    worker: WorkerView
    #: How many tasks were looked at; 0 where none is ready.
    next_tasks: int
    #: How many of them it may have.
    may_have: int
    #: Why it may not have the others, each reason once.
    refusals: tuple[ErrorBody, ...] = ()
    #: Where its peer listens.
    addrs: tuple[str, ...] = ()


async def standing(door: Door, call: Call) -> Standing | Refusal:
    """How the root sees you, and why you get no more tasks.

    By the code that grants; nothing is granted, and the worker isn't taken to be there for having asked.
    """
    ref = call.who.worker
    if ref is None:
        return Refusal(RefusalCode.FORBIDDEN, "this key isn't bound to a worker; enrol first")
    worker, now = await door.fleet.met(ref, call.who.payout or ref.address), door.wall()

    def look(reader: LedgerReader) -> tuple[int, list[Refusal | None]]:
        tasks = reader.next_in_line(LOOKED_AT)
        asked = [(worker.ref, worker.facts)]
        return len(reader.leases_of(ref)), [
            refusal for task in tasks for _, refusal in reader.refusals(task, asked, now=now)
        ]

    active, found = await door.ledger.read(look)
    refusals = {refusal.code: refusal for refusal in found if refusal is not None}
    return Standing(
        worker=view(door, worker, active),
        next_tasks=len(found),
        may_have=found.count(None),
        refusals=tuple(map(error_body, refusals.values())),
        addrs=worker.hello.addrs if worker.hello is not None else (),
    )
