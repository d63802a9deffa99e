"""What the fields of a job give, and the end of a warning."""

from __future__ import annotations

from functools import partial
from typing import Annotated, Literal

from msgspec import Meta

from rendezvous.alerts.fields import GUARD
from rendezvous.api.http.request import Call, Posted
from rendezvous.api.resources import Door
from rendezvous.ledger.jobs.field_stats import EndWarnings
from rendezvous.ledger.models.admin_ops import Resume
from rendezvous.ledger.reader import LedgerReader
from rendezvous.policy.pauses import Scope, pauses_of
from swarm.model import JobId, Refusal, RefusalCode
from swarm.wire import FieldsView, Request


class EndWarningsCall(Request, frozen=True):
    """End warnings: the rows were repaired, or the site is like that now and later runs are compared with this one."""

    fields: Annotated[tuple[Annotated[str, Meta(min_length=1, max_length=64)], ...], Meta(min_length=1, max_length=100)]
    how: Literal["repaired", "accepted"]


async def fields(door: Door, call: Call) -> FieldsView | Refusal:
    """What its fields give, and gave in the last good run."""
    job, owner = call.path("id"), call.who.sees
    if await door.ledger.read(partial(LedgerReader.has_job, job=job, owner=owner)):
        await door.fields.review(job)
    return await _fields(door, job, owner)


async def end_warnings(door: Door, call: Posted[EndWarningsCall]) -> FieldsView | Refusal:
    """End warnings of fields; a job that they paused goes on."""
    job, owner, said = call.path("id"), call.who.sees, call.body
    ended = await door.ledger.call(EndWarnings(owner=owner, job=job, fields=said.fields, how=said.how))
    if isinstance(ended, Refusal):
        return ended
    if ended:  # accepting the loss of every field accepts the run
        await door.fields.review(job)
    view = await _fields(door, job, owner)
    if ended and isinstance(view, FieldsView) and not view.warnings:
        paused = pauses_of(await door.ledger.read(LedgerReader.pauses)).jobs.get(job)
        if paused is not None and paused.who == GUARD:
            why = f"{', '.join(said.fields)}: {said.how}"
            await door.ledger.call(Resume(scope=Scope.JOB, name=job, who=call.who.owner, why=why))
    return view


async def _fields(door: Door, job: JobId, owner: str | None) -> FieldsView | Refusal:
    found = await door.ledger.read(partial(LedgerReader.fields, job=job, owner=owner))
    return found or Refusal(RefusalCode.NOT_FOUND, f"there is no job {job[:40]} of yours")
