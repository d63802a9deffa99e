"""Endpoints for a job's field statistics and warnings."""

from __future__ import annotations

from functools import partial
from typing import Annotated, Literal

from msgspec import Meta
from msgspec.structs import replace

from rendezvous.api.http.request import Call, Posted
from rendezvous.api.resources import ApiServer
from rendezvous.apps.crawler.ledger.field_stats import EndWarnings, FieldReader
from rendezvous.apps.crawler.services import CrawlerServices
from rendezvous.errors import job_not_found
from rendezvous.ledger.models.admin_ops import Resume
from rendezvous.ledger.policy.pauses import Scope, pauses_of
from rendezvous.ledger.reader import LedgerReader
from swarm.model import JobId, Refusal
from swarm.wire import FieldsView, Request


class EndWarningsCall(Request, frozen=True):
    """A request to resolve field warnings.

    Set ``how`` to ``repaired`` if the rows were fixed, or to ``accepted`` if the site has changed and this run should
    be the baseline for later ones.
    """

    fields: Annotated[tuple[Annotated[str, Meta(min_length=1, max_length=64)], ...], Meta(min_length=1, max_length=100)]
    how: Literal["repaired", "accepted"]


async def fields(server: ApiServer, call: Call) -> FieldsView | Refusal:
    """Get a job's field statistics, compared with the last good run."""
    job, owner = call.path("id"), call.identity.owner_filter
    exists = await server.ledger.read(partial(LedgerReader.has_job, job=job, owner=owner))
    is_repairing = exists and not await server.apps.get(CrawlerServices).fields.repair(job)
    view = await _read_fields(server, job, owner)
    return view if isinstance(view, Refusal) else replace(view, is_repairing=is_repairing)


async def end_warnings(server: ApiServer, call: Posted[EndWarningsCall]) -> FieldsView | Refusal:
    """Resolve a job's field warnings.

    If the warnings paused the job, it resumes once all of them are resolved.
    """
    from rendezvous.apps.crawler.quality.field_guard import GUARD

    job, owner, body = call.path("id"), call.identity.owner_filter, call.body
    resolved = await server.ledger.call(EndWarnings(owner=owner, job=job, fields=body.fields, how=body.how))
    if isinstance(resolved, Refusal):
        return resolved
    if resolved:  # accepting the loss of every field accepts the run
        await server.apps.get(CrawlerServices).fields.review(job)
    view = await _read_fields(server, job, owner)
    if resolved and isinstance(view, FieldsView) and not view.warnings:
        paused = pauses_of(await server.ledger.read(LedgerReader.pauses)).jobs.get(job)
        if paused is not None and paused.who == GUARD:
            reason = f"{', '.join(body.fields)}: {body.how}"
            await server.ledger.call(Resume(scope=Scope.JOB, name=job, who=call.identity.owner, why=reason))
    return view


async def _read_fields(server: ApiServer, job: JobId, owner: str | None) -> FieldsView | Refusal:
    view = await server.ledger.read(lambda reader: FieldReader(reader).fields(job, owner=owner))
    return view or job_not_found(job)
