"""The state of function calls in a running root."""

from __future__ import annotations

import time
from typing import Final

from rendezvous.api.families.base import Family
from rendezvous.api.services import ApplicationServices, RootParts
from rendezvous.apps.functions.api.live_output import LiveBuffers
from rendezvous.apps.functions.family import CallFamily, CallSampler
from rendezvous.ledger.policy.families import CALL, FamilyRules
from swarm.wire import TaskView


class FunctionServices(ApplicationServices):
    """The steps for calls, and the output of those that are running."""

    name = "functions"

    def __init__(self, root: RootParts) -> None:
        self.checks: Final = CallSampler(root.ledger, root.store, root.fleet)
        self.live_output: Final = LiveBuffers(time.monotonic)
        self._family: Final = CallFamily(root.ledger, root.inputs, self.checks)

    def find_family(self, rules: FamilyRules, /) -> Family | None:
        return self._family if rules is CALL else None

    def get_recent_output(self, task: TaskView, /) -> str:
        return self.live_output.tails.get((task.id, task.assignee), "")
