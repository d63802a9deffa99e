"""The pages of jobs and tasks, and what is done there by a button."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from rendezvous.api.resources import Door
from rendezvous.dashboard import jobs, rows, start, tasks
from rendezvous.dashboard.confirmation import Action, confirmed
from rendezvous.dashboard.page import PageRequest, PageRoute
from rendezvous.ledger.models.ops import Cancel, Replay
from swarm.model import Refusal


async def _change(op: Callable[..., Cancel | Replay], done: str, door: Door, request: PageRequest) -> str | Refusal:
    """Cancel or retry a job, or a task."""
    form = request.form
    named: dict[str, Any] = {"job": form["job"]} if "job" in form else {"tasks": (form["task"],)}
    if "job" in form and not await door.ledger.read(lambda reader: reader.has_job(form["job"])):
        return jobs.no_job(form["job"])
    ended = await door.ledger.call(op(owner=None, who=request.caller.owner, **named))
    refusals = [one.outcome for one in ended if isinstance(one.outcome, Refusal)]
    if refusals and len(refusals) == len(ended):
        return refusals[0]
    return f"Tasks {done}: {len(ended) - len(refusals)}" if "job" in request.form else f"The task is {done}"


def _actions(what: str, cancelled: str, retried: str) -> tuple[Action, Action]:
    """How a job, or a task, is cancelled and retried."""
    cancel = Action(
        name=f"cancel-{what}",
        fields=(what,),
        button="Cancel",
        title=f"Cancel the {what} {{{what}}}?",
        explains=cancelled,
        command=f"swarm cancel {{{what}}}",
        run=partial(_change, Cancel, "cancelled"),
        has_why=False,
        is_hard=True,
    )
    retry = Action(
        name=f"retry-{what}",
        fields=(what,),
        button="Retry",
        title=f"Retry the {what} {{{what}}}?",
        explains=f"{retried}, with all attempts.",
        command=f"swarm retry {{{what}}}",
        run=partial(_change, Replay, "requeued"),
        has_why=False,
    )
    return cancel, retry


JOBS: Final[tuple[PageRoute, ...]] = (
    PageRoute(path="/jobs", handler=jobs.jobs, live=True, tab="Jobs"),
    PageRoute(path="/jobs/{id}", handler=jobs.job, live=True),
    PageRoute(path="/jobs/{id}/rows", handler=rows.rows),
    PageRoute(path="/jobs/{id}/rows/{shape}", handler=rows.download),
    PageRoute(path="/jobs/{id}/rules", handler=start.ask_rules),
    PageRoute(path="/jobs/{id}/rules", handler=start.change_rules, method="POST"),
    PageRoute(path="/tasks", handler=tasks.tasks),
    PageRoute(path="/tasks/{id}", handler=tasks.task, live=True),
    PageRoute(path="/start", handler=start.form),
    PageRoute(path="/start", handler=start.start, method="POST"),
    *confirmed(
        *_actions(
            "job",
            "All its tasks that haven't ended are cancelled, for good. Results stay.",
            "Its failed tasks are requeued",
        ),
        *_actions("task", "It is cancelled, for good.", "It is requeued"),
    ),
)
