"""Actions that cancel and retry jobs and tasks."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from rendezvous.api.resources import ApiServer
from rendezvous.dashboard.confirmation import Action, action_routes
from rendezvous.dashboard.page import PageRequest, PageRoute
from rendezvous.errors import job_not_found
from rendezvous.ledger.models.ops import Cancel, Replay
from swarm.model import Refusal


async def _cancel_or_retry(
    op: Callable[..., Cancel | Replay], verb: str, server: ApiServer, request: PageRequest
) -> str | Refusal:
    form = request.form
    target: dict[str, Any] = {"job": form["job"]} if "job" in form else {"tasks": (form["task"],)}
    if "job" in form and not await server.ledger.read(lambda reader: reader.has_job(form["job"])):
        return job_not_found(form["job"])
    results = await server.ledger.call(op(owner=None, who=request.caller.owner, **target))
    refusals = [result.outcome for result in results if isinstance(result.outcome, Refusal)]
    if refusals and len(refusals) == len(results):
        return refusals[0]
    return f"Tasks {verb}: {len(results) - len(refusals)}" if "job" in request.form else f"Task {verb}"


def _actions(noun: str, cancel_text: str, retry_text: str) -> tuple[Action, Action]:
    """Build the cancel and retry actions for ``"job"`` or ``"task"``."""
    cancel = Action(
        name=f"cancel-{noun}",
        fields=(noun,),
        button=f"Cancel {noun}",
        title=f"Cancel {noun} {{{noun}}}?",
        description=cancel_text,
        command=f"swarm cancel {{{noun}}}",
        run=partial(_cancel_or_retry, Cancel, "cancelled"),
        has_reason=False,
        is_destructive=True,
    )
    retry = Action(
        name=f"retry-{noun}",
        fields=(noun,),
        button="Retry",
        title=f"Retry {noun} {{{noun}}}?",
        description=f"{retry_text} with the attempt count reset.",
        command=f"swarm retry {{{noun}}}",
        run=partial(_cancel_or_retry, Replay, "requeued"),
        has_reason=False,
    )
    return cancel, retry


JOB_ACTIONS: Final[tuple[PageRoute, ...]] = action_routes(
    *_actions(
        "job",
        "All unfinished tasks will be cancelled. This cannot be undone. Existing results are kept.",
        "The job's failed tasks will be requeued",
    ),
    *_actions("task", "This cannot be undone.", "The task will be requeued"),
)
