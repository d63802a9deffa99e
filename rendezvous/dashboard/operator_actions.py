"""Operator actions: pause, quarantine, limit workers per network, revoke and readmit."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from rendezvous.api.operator import admin, rules
from rendezvous.api.operator.admin import AdmitCall, RevokeCall
from rendezvous.api.operator.rules import RuleCall, RuleView
from rendezvous.api.resources import ApiServer
from rendezvous.dashboard.confirmation import Action, Choice, action_routes
from rendezvous.dashboard.page import PageRequest, PageRoute
from swarm.model import Refusal


async def _change_rule(
    change: rules.Change, kind: str, describe: Callable[[RuleView], str], server: ApiServer, request: PageRequest
) -> str | Refusal:
    """Create or remove a rule, like ``/v1/rules``."""
    rule = await change(server, request.caller.owner, request.read(RuleCall, kind=kind))
    return rule if isinstance(rule, Refusal) else describe(rule)


async def _revoke(server: ApiServer, request: PageRequest) -> str | Refusal:
    result = await admin.revoke(server, request.call(request.read(RevokeCall)))
    if isinstance(result, Refusal):
        return result
    return f"{result.owner} is revoked; tasks requeued: {result.requeued}"


async def _admit(server: ApiServer, request: PageRequest) -> str | Refusal:
    result = await admin.admit(server, request.call(request.read(AdmitCall)))
    return result if isinstance(result, Refusal) else f"{result.owner} may enrol again with a join link"


def _pause_actions(name: str, field: str | None, target: str) -> tuple[Action, Action]:
    """Build the pause and resume actions for one scope."""
    option = "" if field is None else f" --{field} {{{field}}}"
    fields = () if field is None else (field,)

    def make_notice(verb: str) -> Callable[[RuleView], str]:
        return lambda rule: f"{verb}: {target.format(host=rule.host, job=rule.job)}"

    return (
        Action(
            name=f"pause-{name}",
            fields=fields,
            button="Pause",
            title=f"Pause {target}?",
            description="No new tasks will be granted. Workers can finish the tasks that they already hold.",
            command=f"swarm-root pause{option}",
            run=partial(_change_rule, rules.put, "pause", make_notice("Paused")),
        ),
        Action(
            name=f"resume-{name}",
            fields=fields,
            button="Resume",
            title=f"Resume {target}?",
            description="Tasks will be granted to workers again.",
            command=f"swarm-root resume{option}",
            run=partial(_change_rule, rules.end, "pause", make_notice("Resumed")),
            requires_reason=False,
        ),
    )


OPERATOR_ACTIONS: Final[tuple[PageRoute, ...]] = action_routes(
    *_pause_actions("site", "host", "{host}"),
    *_pause_actions("job", "job", "job {job}"),
    *_pause_actions("swarm", None, "the whole swarm"),
    Action(
        name="quarantine",
        fields=("worker",),
        choices=(
            Choice(name="host", label="Site"),
            Choice(
                name="for_s",
                label="Duration",
                options={"1800": "30 minutes", "21600": "6 hours", "86400": "1 day", "604800": "1 week"},
            ),
        ),
        button="Quarantine",
        title="Quarantine {worker} from a site?",
        description="The worker will get no tasks for this site, and its active tasks for the site will be requeued.",
        command="swarm-root quarantine {worker} SITE",
        run=partial(
            _change_rule, rules.put, "quarantine", lambda rule: f"{rule.worker} is quarantined from {rule.host}"
        ),
    ),
    Action(
        name="unquarantine",
        fields=("worker", "host"),
        button="Lift",
        title="Lift the quarantine of {worker} on {host}?",
        description="The worker will be able to get tasks for this site again.",
        command="swarm-root unquarantine {worker} {host}",
        run=partial(
            _change_rule, rules.end, "quarantine", lambda rule: f"Quarantine lifted: {rule.worker} on {rule.host}"
        ),
        requires_reason=False,
    ),
    Action(
        name="apart",
        fields=("host",),
        button="Limit",
        title="Limit {host} to one worker per network?",
        description="No two workers in the same /24 or /48 network will hold tasks for this site at the same time.",
        command="swarm-root apart {host}",
        run=partial(_change_rule, rules.put, "apart", lambda rule: f"{rule.host}: one worker per network"),
    ),
    Action(
        name="together",
        fields=("host",),
        button="Allow",
        title="Allow several workers per network for {host}?",
        description="Workers in the same network will be able to hold tasks for this site at the same time.",
        command="swarm-root apart {host} --end",
        run=partial(_change_rule, rules.end, "apart", lambda rule: f"{rule.host}: several workers per network"),
    ),
    Action(
        name="revoke",
        fields=("owner",),
        button="Revoke",
        title="Revoke {owner}?",
        description=(
            "All of its keys will be revoked. Workers are disconnected immediately, their tasks are requeued, and "
            "their join links admit no new workers."
        ),
        command="swarm-root revoke {owner}",
        run=_revoke,
        is_destructive=True,
    ),
    Action(
        name="admit",
        fields=("owner",),
        button="Readmit",
        title="Readmit {owner}?",
        description="The worker will be able to enrol again. Like any new worker, it needs a join link.",
        command="swarm-root admit {owner}",
        run=_admit,
    ),
)
