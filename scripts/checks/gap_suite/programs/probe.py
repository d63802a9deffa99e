"""The check's only use of the drop-ins' internals. Under plain ``python``, it does nothing.

It turns the sampled comparison off. It also delays the results of a pool's own processes, as if their calls were slow,
until the host has answered. The host therefore attempts calls of every function, however long it takes to start.
"""

import sys
import time

HOST_CALLS = 2
#: After a call has failed, the host may get no other. The wait then ends once it has had none for this long.
_IDLE_S = 2.0


class Probe:
    def __init__(self, patience_s: float) -> None:
        self._patience_s = patience_s
        self._counts = None
        if loading := sys.modules.get("swarm.apps.programs.loading"):
            self._counts = loading.load("swarm.apps.programs.counts")
            sampler = loading.load("swarm.apps.programs.sending.sampler").Sampler
            assert hasattr(sampler, "is_pending")
            sampler.is_pending = lambda *_: False
            self._wrap_lane(loading.load("swarm.apps.programs.lanes.helpers").HelperLane)

    def begin(self) -> None:
        self._deadline = time.monotonic() + self._patience_s
        self._busy_at = time.monotonic()
        self._functions = set()
        self._settled = []
        self._attempts = 0
        self._earlier_results = self._count_results()

    def report(self) -> dict[str, object]:
        """Return what the host has done since ``begin``."""
        helped = self._count_results() - self._earlier_results
        return {"helped": helped, "discarded": max(0, self._attempts - helped), "functions": sorted(self._functions)}

    def _count_results(self) -> int:
        if self._counts is None:
            return 0
        return sum(work.calls for work in self._counts.WORK.values())

    def _wait_for_host(self, lane: object, function: str) -> None:
        while sum(self._settled) < HOST_CALLS and time.monotonic() < self._deadline:
            if f"{function}()" in self._counts.POOLS.staying:
                return
            if lane._offers or not self._attempts:
                self._busy_at = time.monotonic()
            elif time.monotonic() - self._busy_at > _IDLE_S:
                return
            time.sleep(0.05)

    def _wrap_lane(self, lane_class: type) -> None:
        watch = lane_class.watch
        finish_offer = lane_class._finish

        def delay_own_group(lane, group, finish):
            self._functions.add(group.name)

            def finish_later(outcome):
                self._wait_for_host(lane, group.name)
                finish(outcome)

            return watch(lane, group, finish_later)

        def count_answer(lane, group, outcome):
            offer = lane._offers.get(group)
            count = 0
            if offer is not None and offer.sent is not None and not isinstance(outcome, BaseException):
                count = len({*outcome.finished, *outcome.staying})
            self._attempts += count
            settled = self._settled  # the next check may begin during the delivery
            finish_offer(lane, group, outcome)
            settled.append(count)

        lane_class.watch = delay_own_group
        lane_class._finish = count_answer
