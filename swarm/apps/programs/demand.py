"""The notice for a program that never has more calls than its own processes can take, and so leaves its hosts idle."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import attrs

from swarm.apps.programs.hosts.client import NO_SANDBOX, HostReport, Hub, State
from swarm.apps.programs.notices import NOTICES
from swarm.system.text.counts import list_names, number_of

#: A program may begin with a few calls, so it is told only after they have run for this long.
_NOTICE_S: Final = 5.0
#: With less work, more calls would not help either.
_MIN_SERVED_S: Final = 2.0
#: It has too few calls if some have waited for less than this share of the time in which none has.
_MAX_WAITING_SHARE: Final = 0.05


@attrs.define
class Demand:
    """The load of the pools that hosts could help.

    Attributes:
        waiting_s: The time for which they have had more calls than own processes.
        served_s: The time for which they have had calls, but a process for each.
        peak_calls: The most calls in that time.
        processes: The size of the last such pool.
    """

    waiting_s: float = 0.0
    served_s: float = 0.0
    peak_calls: int = 0
    processes: int = 0
    _is_reported: bool = False

    @property
    def is_too_low(self) -> bool:
        return self.served_s > _MIN_SERVED_S and self.waiting_s < _MAX_WAITING_SHARE * self.served_s

    def record(self, hub: Hub, processes: int, calls: int, elapsed_s: float) -> None:
        """Note the number of a pool's unfinished calls during some time."""
        if calls > processes:
            self.waiting_s += elapsed_s
        elif calls:
            self.served_s += elapsed_s
            self.peak_calls = max(self.peak_calls, calls)
            self.processes = processes
        if self.served_s < _NOTICE_S or not self.is_too_low or self._is_reported:
            return
        self._is_reported = True
        if hosts := [host for host in hub.list_hosts() if host.state != State.FAILED]:
            names = list_names(list(dict.fromkeys(host.place for host in hosts)))
            NOTICES.add(f"No calls are going to {names}, because {self.explain(hosts)}")

    def explain(self, hosts: Sequence[HostReport]) -> str:
        """Return the end of a sentence with "because", and the number of calls that would use some hosts."""
        cause = f"the program has had at most {number_of(self.peak_calls, 'call')} at a time."
        rule = f"Hosts get only the calls beyond the pool's {self.processes} processes."
        if not all(host.cores for host in hosts):
            return f"{cause} {rule}"
        cores = sum(host.cores for host in hosts)
        text = f"{cause} {rule} To use every core, submit at least {self.processes + cores:,} calls together."
        if cores <= self.processes or any(host.mode == NO_SANDBOX for host in hosts):
            return text
        return (
            f"{text} If the program makes one call for each process, raise its own option for processes to "
            f"{cores:,}, and use swarm python --no-local."
        )


DEMAND: Final = Demand()
