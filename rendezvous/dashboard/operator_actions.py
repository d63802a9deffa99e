"""What an operator does by a button: pause, quarantine, limit workers per network, revoke, readmit."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from rendezvous.api.operator import admin, rules
from rendezvous.api.operator.admin import AdmitCall, RevokeCall
from rendezvous.api.operator.rules import RuleCall, RuleView
from rendezvous.api.resources import Door
from rendezvous.dashboard.confirmation import Action, Choice, confirmed
from rendezvous.dashboard.page import PageRequest, PageRoute
from swarm.model import Refusal

_HELD: Final = "What workers hold already they may finish."


async def _change(
    change: rules.Change, kind: str, say: Callable[[RuleView], str], door: Door, request: PageRequest
) -> str | Refusal:
    """Set a rule or end one, as ``/v1/rules`` does."""
    rule = await change(door, request.caller.owner, request.read(RuleCall, kind=kind))
    return rule if isinstance(rule, Refusal) else say(rule)


async def _revoke(door: Door, request: PageRequest) -> str | Refusal:
    done = await admin.revoke(door, request.call(request.read(RevokeCall)))
    if isinstance(done, Refusal):
        return done
    return f"{done.owner} is revoked; tasks requeued: {done.requeued}"


async def _admit(door: Door, request: PageRequest) -> str | Refusal:
    done = await admin.admit(door, request.call(request.read(AdmitCall)))
    return done if isinstance(done, Refusal) else f"{done.owner} may enrol again, by a join link"


def _pauses(name: str, field: str | None, what: str) -> tuple[Action, Action]:
    """How something is paused, and how that ends."""
    option = "" if field is None else f" --{field} {{{field}}}"
    fields = () if field is None else (field,)

    def says(done: str) -> Callable[[RuleView], str]:
        return lambda rule: f"{done}: {what.format(host=rule.host, job=rule.job)}"

    return (
        Action(
            name=f"pause-{name}",
            fields=fields,
            button="Pause",
            title=f"Pause {what}?",
            explains=f"No more of its tasks are handed out. {_HELD}",
            command=f"swarm-root pause{option}",
            run=partial(_change, rules.put, "pause", says("Paused")),
        ),
        Action(
            name=f"resume-{name}",
            fields=fields,
            button="Resume",
            title=f"Resume {what}?",
            explains="Its tasks are handed out again.",
            command=f"swarm-root resume{option}",
            run=partial(_change, rules.end, "pause", says("Resumed")),
            needs_why=False,
        ),
    )


OPERATOR_ACTIONS: Final[tuple[PageRoute, ...]] = confirmed(
    *_pauses("site", "host", "{host}"),
    *_pauses("job", "job", "the job {job}"),
    *_pauses("swarm", None, "the whole swarm"),
    Action(
        name="quarantine",
        fields=("worker",),
        choices=(
            Choice(name="host", label="Site"),
            Choice(
                name="for_s",
                label="For",
                options={"1800": "half an hour", "21600": "six hours", "86400": "a day", "604800": "a week"},
            ),
        ),
        button="Quarantine",
        title="Quarantine {worker} from a site?",
        explains="It gets no task of the site for a while. What it holds of it waits for another worker.",
        command="swarm-root quarantine {worker} SITE",
        run=partial(_change, rules.put, "quarantine", lambda rule: f"{rule.worker} is quarantined from {rule.host}"),
    ),
    Action(
        name="unquarantine",
        fields=("worker", "host"),
        button="Lift",
        title="Lift the quarantine of {worker} on {host}?",
        explains="The worker may have tasks of the site again, from now on.",
        command="swarm-root unquarantine {worker} {host}",
        run=partial(_change, rules.end, "quarantine", lambda rule: f"Quarantine lifted: {rule.worker} on {rule.host}"),
        needs_why=False,
    ),
    Action(
        name="apart",
        fields=("host",),
        button="Limit",
        title="Limit {host} to one worker per network?",
        explains="No two workers of one network (/24, /48) hold tasks of the site at once.",
        command="swarm-root apart {host}",
        run=partial(_change, rules.put, "apart", lambda rule: f"{rule.host}: one worker per network"),
    ),
    Action(
        name="together",
        fields=("host",),
        button="Allow",
        title="Allow several workers per network for {host}?",
        explains="Workers of one network may hold tasks of the site at once again.",
        command="swarm-root apart {host} --end",
        run=partial(_change, rules.end, "apart", lambda rule: f"{rule.host}: several workers per network"),
    ),
    Action(
        name="revoke",
        fields=("owner",),
        button="Revoke",
        title="Revoke {owner}?",
        explains="All its keys are revoked. A worker's session ends at once, and what it holds waits for another one.",
        command="swarm-root revoke {owner}",
        run=_revoke,
        is_hard=True,
    ),
    Action(
        name="admit",
        fields=("owner",),
        button="Readmit",
        title="Readmit {owner}?",
        explains="The worker may enrol again; it needs a join link, as any newcomer.",
        command="swarm-root admit {owner}",
        run=_admit,
    ),
)
