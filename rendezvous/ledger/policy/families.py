"""The rules that differ between pages, function calls and other tasks.

An application supplies the steps that need the store; see ``rendezvous.api.families``. Limits on hosts belong to the
scheduler, which applies them to every task that has a host.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import attrs

from rendezvous.ledger.policy.retry import FORGIVEN_LOSSES, retry_delay_s
from swarm.content.calls import is_call
from swarm.wire.tasks import MAX_CALL_RUN_S, MAX_RUN_S


@attrs.frozen(kw_only=True, eq=False)
class FamilyRules:
    """The rules for one family of tasks.

    Args:
        is_pushed: An idle worker is granted the task in the commit that accepts it.
        uses_process: The task occupies one of a worker's ``--processes``, and its report frees that process.
        times_itself: ``max_run_s`` excludes downloads and imports, so the lease may be renewed beyond it.
        survives_outages: The task keeps running while its worker cannot reach the root. Its lease grows with its run
            time, and is resumed after it has expired unless the task has moved.
        returns_value: The result is one record. Spot checks run the task again, and compare the records exactly.
        depends_on_site: A site can cause a failure, so the worker may have been blocked.
        plan_retry: Returns the delay before the next attempt, if there is one. See ``retry_delay_s``.
        forgiven_losses: The number of lost workers that neither cost an attempt nor make the task a suspect.
        takes_turns: Requesters and their jobs share the workers (``shares``), and a job can have a limit.
        depends_on_machine: A worker's set-up can cause a failure, so retries go to other workers (``faults``).
        longest_run_s: The limit on ``max_run_s``.
    """

    is_pushed: bool = False
    uses_process: bool = False
    times_itself: bool = False
    survives_outages: bool = False
    returns_value: bool = False
    depends_on_site: bool = False
    plan_retry: Callable[..., float | None]
    forgiven_losses: int = 0
    longest_run_s: int = MAX_RUN_S
    takes_turns: bool = False
    depends_on_machine: bool = False


#: Tasks with URLs, whichever executor runs them.
PAGE: Final = FamilyRules(depends_on_site=True, plan_retry=retry_delay_s)
#: Calls of ``@swarm.task`` functions.
CALL: Final = FamilyRules(
    is_pushed=True,
    uses_process=True,
    times_itself=True,
    survives_outages=True,
    returns_value=True,
    plan_retry=partial(retry_delay_s, has_urls=False, is_call=True),
    depends_on_machine=True,
    forgiven_losses=FORGIVEN_LOSSES,
    longest_run_s=MAX_CALL_RUN_S,
    takes_turns=True,
)
#: The other tasks without URLs.
PLUGIN: Final = FamilyRules(
    forgiven_losses=FORGIVEN_LOSSES, takes_turns=True, plan_retry=partial(retry_delay_s, has_urls=False)
)


def choose_rules(kind: str, urls: Sequence[str] | bool) -> FamilyRules:
    """Return the rules of a task's family, given its URLs or whether it has any."""
    if urls:
        return PAGE
    return CALL if is_call(kind, has_urls=False) else PLUGIN
