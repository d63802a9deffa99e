"""What each place of ``--on`` has done, or why it has done nothing."""

from __future__ import annotations

import collections
from collections.abc import Iterable, Sequence
from typing import Final

import attrs

from swarm.dropin.counts import Pools
from swarm.dropin.demand import Demand
from swarm.dropin.hosts.client import NO_SANDBOX, HostReport, State
from swarm.dropin.hosts.places import Place
from swarm.dropin.reasons import USE_RELATIVE_PATHS
from swarm.formatting import shell
from swarm.formatting.counts import list_names, number_of

__all__: list[str] = []

_PATH_FLAGS: Final = frozenset({"--read", "--files"})
_CONTINUATION: Final = "The next run continues from there."
_DELAYS: Final[dict[str, str]] = {
    State.CONNECTING: "the program ended before a worker had started.",
    State.QUEUED: "the batch job was still queued.",
    State.INSTALLING: f"the worker was still being set up. {_CONTINUATION}",
    State.PREPARING: f"the program ended while its packages and files were being installed there. {_CONTINUATION}",
}


@attrs.frozen(kw_only=True)
class Verdict:
    """The verdict on a run.

    Attributes:
        hosts: The report of each worker. A place may have several.
        options: The words between ``swarm python`` and the program's ``arguments``.
    """

    hosts: Sequence[HostReport]
    pools: Pools
    demand: Demand
    options: Sequence[str]
    arguments: Sequence[str]

    def count_calls(self) -> collections.Counter[str]:
        """Return the number of results from each place that has returned any."""
        counts: collections.Counter[str] = collections.Counter()
        for host in self.hosts:
            counts[host.place] += sum(self.pools.by_worker[worker] for worker in host.workers)
        return +counts

    def describe_work(self, own_calls: int) -> str:
        shares = [(own_calls, "here")] if own_calls else []
        shares += [(calls, f"on {shell.quote(place)}") for place, calls in self.count_calls().items()]
        (calls, where), *others = shares
        parts = [f"{number_of(calls, 'call', grouped=True)} ran {where}"]
        parts += [f"{calls:,} {where}" for calls, where in others]
        if others:
            parts[-1] = f"and {parts[-1]}"
        return f"{', '.join(parts)}."

    def describe_idle(self) -> list[str]:
        """Return a paragraph for each group of places that get the same advice."""
        counts = self.count_calls()
        idle: dict[str, HostReport] = {}
        for host in self.hosts:
            if host.place not in counts and (host.place not in idle or idle[host.place].error):
                idle[host.place] = host
        groups = collections.defaultdict(list)
        for host in idle.values():
            # The advice for a host without a name is the same for all that one command can serve.
            groups[self._advise([host if host.error else host._replace(place="")])].append(host)
        return [f"{self._list_reasons(hosts)}\n{self._advise(hosts)}".rstrip() for hosts in groups.values()]

    def _list_reasons(self, hosts: Sequence[HostReport]) -> str:
        places = collections.defaultdict(list)
        for host in hosts:
            places[self._explain(host)].append(shell.quote(host.place))
        return "\n".join(f"{list_names(names)} ran no calls, because {reason}" for reason, names in places.items())

    def _explain(self, host: HostReport) -> str:
        if host.error:
            return f"of this error:\n\t{host.error}"
        if self.pools.needs_hosts_in_place and not host.is_in_place:
            return "they need a host that shares this directory and environment."
        if self.pools.needs_added_hosts and not host.is_added:
            return "they need files, which only added hosts get."
        if self._is_obstructed(host):
            subject, obstacle = next(iter(self.pools.obstacles.values()))
            ending = "" if "\n" in obstacle.cause else "."
            return f"{subject.replace('The ', 'the ', 1)} stayed here: {obstacle.clause}{ending}"
        if self.demand.is_too_low and not self.count_calls():
            return self.demand.explain([one for one in self.hosts if not one.error])
        return _DELAYS.get(host.state, "they had all finished elsewhere before it returned a result.")

    def _is_obstructed(self, host: HostReport) -> bool:
        is_late = host.state in _DELAYS and bool(self.count_calls())
        return bool(self.pools.obstacles) and not is_late

    def _needs_trust(self, host: HostReport) -> bool:
        if self.pools.needs_added_hosts:
            return not host.is_added
        if host.is_added or host.is_in_place or not self._is_obstructed(host):
            return False
        if self._names_paths() and self._list_missing_options() & _PATH_FLAGS:
            return False  # those options limit an added host too
        return any(obstacle.needs_trust for _, obstacle in self.pools.obstacles.values())

    def _advise(self, hosts: Sequence[HostReport]) -> str:
        first = hosts[0]
        places = [host.place for host in hosts]
        if first.error:
            return first.hint or f"To test the connection, run:\n  {shell.join([*Place(first.place).words, 'true'])}"
        if self.pools.needs_hosts_in_place and not first.is_in_place:
            return ""
        if self._needs_trust(first):
            command = shell.join(["swarm", "hosts", "add", *places])
            return f"To trust a host with your files, variables and results, run:\n  {command}"
        if not self._is_obstructed(first):
            return f"To wait, and send every call there, run:\n  {self._build_waiting_command(places)}"
        return self._advise_on_obstacles(first)

    def _advise_on_obstacles(self, host: HostReport) -> str:
        obstacles = [obstacle for _, obstacle in self.pools.obstacles.values()]
        would_limit_paths = not self._names_paths() and self._list_missing_options() & _PATH_FLAGS
        lacks_path = not _PATH_FLAGS.isdisjoint(obstacles[0].options)
        if would_limit_paths and lacks_path and host.mode == NO_SANDBOX:  # it can fetch any relative path already
            return f"Without a sandbox, calls cannot use absolute paths, even shared ones. {USE_RELATIVE_PATHS}"
        if not obstacles[0].options or would_limit_paths:
            return obstacles[0].remedy
        added = [word for options in dict.fromkeys(one.options for one in obstacles) for word in options]
        return f"To change that, run:\n  {self._build_command([*added, *self.options])}"

    def _names_paths(self) -> bool:
        return any(word.partition("=")[0] in _PATH_FLAGS for word in self.options)

    def _list_missing_options(self) -> set[str]:
        return {word for _, obstacle in self.pools.obstacles.values() for word in obstacle.options}

    def _build_waiting_command(self, places: Iterable[str]) -> str:
        options = [word for place in places for word in ("--on", place)]
        options.append("--no-local")
        words = iter(self.options)
        for word in words:
            if word == "--on":
                next(words, None)
            elif word.partition("=")[0] not in ("--on", "--no-local", "--with-local"):
                options.append(word)
        return self._build_command(options)

    def _build_command(self, options: Sequence[str]) -> str:
        return shell.join(["swarm", "python", *options, *self.arguments])
