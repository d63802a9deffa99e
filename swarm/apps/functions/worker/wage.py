"""The owner's minimum reward per core-hour."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import Final

import structlog
import trio
from msgspec.structs import replace

from swarm.apps.functions.children import Children
from swarm.apps.functions.presence import Presence
from swarm.eth.amounts import compute_wage, show_wei
from swarm.wire.workers import MAX_LEFT_JOBS, TaskFilter
from swarm.worker.leasing.state_machine import StateMachine

log = structlog.get_logger()

CHECK_INTERVAL_S: Final = 1.0
#: The time on each of its cores before a paid job is judged, because its first calls may load a model.
TRIAL_S: Final = 60.0


class RequesterTotals:
    """The core time and the rewards of each requester's paid jobs, including those that the worker has forgotten."""

    def __init__(self) -> None:
        self._core_s: Final[defaultdict[str | None, float]] = defaultdict(float)
        self._earned_wei: Final[Counter[str | None]] = Counter()
        self._counted: dict[Presence, tuple[float, int]] = {}

    def update(self, presences: Iterable[Presence]) -> None:
        counted = {one: (one.core_s, one.earned_wei) for one in presences if one.is_paid}
        for presence in counted:
            core_s, earned_wei = self._counted.get(presence, (0.0, 0))
            self._core_s[presence.requester] += presence.core_s - core_s
            self._earned_wei[presence.requester] += presence.earned_wei - earned_wei
        self._counted = counted

    def measure_trial(self, requester: str | None, minimum_wei: int) -> float:
        """Return the core-seconds of a requester's trial that are used, which is none if they have paid enough."""
        core_s = self._core_s[requester]
        return core_s if (compute_wage(self._earned_wei[requester], core_s) or 0) < minimum_wei else 0.0


def is_underpaid(presence: Presence, minimum_wei: int, used_trial_s: float = 0.0) -> bool:
    if not presence.is_paid:
        return True
    cores = sum(one.resources.cores for one in presence.activities if one.reserved_at is not None)
    is_judged = presence.core_s > 0 and max(presence.core_s, used_trial_s) >= TRIAL_S * max(1, cores)
    return is_judged and (presence.wage_wei or 0) < minimum_wei


def _log_departure(presence: Presence, minimum_wei: int) -> None:
    wage_wei = presence.wage_wei or 0
    pay = f"{show_wei(wage_wei)} per core-hour" if wage_wei else "nothing"
    reason = f"it pays {pay}, and --min-wage is {show_wei(minimum_wei)}"
    log.warning("job_left", job=presence.job, wage_wei=str(wage_wei), min_wage_wei=str(minimum_wei), reason=reason)


async def leave_underpaid_jobs(minimum_wei: int, children: Children, machine: StateMachine) -> None:
    """End the jobs that pay too little, and ask the root for no more of their calls. Runs until cancelled."""
    totals = RequesterTotals()
    while True:
        await trio.sleep(CHECK_INTERVAL_S)
        totals.update(children.jobs.values())
        for job, presence in list(children.jobs.items()):
            rules = machine.handshake.hello.filter or TaskFilter()
            if job not in rules.left_jobs:
                if not is_underpaid(presence, minimum_wei, totals.measure_trial(presence.requester, minimum_wei)):
                    continue
                _log_departure(presence, minimum_wei)
                rules = replace(rules, left_jobs=(*rules.left_jobs, job)[-MAX_LEFT_JOBS:])
                machine.handshake.hello = replace(machine.handshake.hello, filter=rules)
            await children.end_job(job, "the job pays less than this worker's --min-wage")
