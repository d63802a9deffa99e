"""What each place of ``--on`` has done, or why it has done nothing."""

from __future__ import annotations

import collections
import itertools
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

import attrs

from swarm.apps.programs import reasons
from swarm.apps.programs.counts import Pools
from swarm.apps.programs.demand import Demand
from swarm.apps.programs.hosts.client import NO_SANDBOX, HostReport, State
from swarm.apps.programs.hosts.places import Place
from swarm.apps.programs.reasons import Obstacle
from swarm.system.text import shell
from swarm.system.text.counts import list_names, number_of

_PATH_FLAGS: Final = frozenset({"--read", "--files"})
_SANDBOX_ADVICE: Final = (
    "Without a sandbox, a host cannot run calls that use absolute paths, such as those from __file__ or abspath(). "
    "No option changes that. Its administrator must allow user namespaces. On Ubuntu, this does so for all programs:\n"
    "  sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0\n"
    "For other systems, or to allow only the sandbox, see docs/reference/hosts.md."
)
_REFUSED_FILE_ADVICE: Final = (
    "No option lets hosts return all such files. To let them help, write those in the program, outside the calls."
)
_CONTINUATION: Final = "The next run continues from there."
_DELAYS: Final[dict[str, str]] = {
    State.CONNECTING: "the program ended before a worker had started.",
    State.QUEUED: "the batch job was still queued.",
    State.INSTALLING: f"the worker was still being set up. {_CONTINUATION}",
    State.PREPARING: f"the program ended while its packages and files were being installed there. {_CONTINUATION}",
}


@attrs.frozen(kw_only=True)
class RunSummary:
    """The verdict on a run.

    Attributes:
        hosts: The report of each worker. A place may have several.
        options: The words between ``swarm python`` and the program's ``arguments``.
        arguments: They are empty if ``swarm python`` has not started the program.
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
            clause = obstacle.headline if obstacle in self.pools.explained else obstacle.clause
            ending = "" if "\n" in clause else "."
            return f"{subject.replace('The ', 'the ', 1)} stayed here: {clause}{ending}"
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
            return first.hint or _advise_on_connection(first.place)
        if self.pools.needs_hosts_in_place and not first.is_in_place:
            return ""
        if self._needs_trust(first):
            command = shell.join(["swarm", "hosts", "add", *places])
            return f"To trust a host with your files, variables and results, run:\n  {command}"
        if self._is_obstructed(first):
            return self._advise_on_obstacles(first)
        return self._advise_waiting(first, places)

    def _advise_waiting(self, host: HostReport, places: Sequence[str]) -> str:
        """Propose ``--no-local`` only with its condition, because a call that the host cannot serve then fails."""
        if host.mode == NO_SANDBOX:
            return _SANDBOX_ADVICE
        if not self.arguments:
            return ""
        command = self._build_waiting_command(places)
        if host.is_in_place or (host.is_added and not self._names_paths()):
            return f"To wait, and send every call there, run:\n  {command}"
        return f"If calls need no unshared files, you can wait, and send them all there:\n  {command}"

    def _advise_on_obstacles(self, host: HostReport) -> str:
        obstacles = [obstacle for _, obstacle in self.pools.obstacles.values()]
        first = obstacles[0]
        is_fetching = host.is_added and not self._names_paths()
        if host.mode == NO_SANDBOX and self._is_for_absolute_path(first, is_fetching=is_fetching):
            return _SANDBOX_ADVICE
        if is_fetching and first.kind == reasons.REFUSED_FILE.kind and first.needs_trust:
            return _REFUSED_FILE_ADVICE
        if self.arguments and self._can_remove(first):
            return self._advise_options(list(filter(self._can_remove, obstacles)))
        return self._describe_remedy(first)

    def _is_for_absolute_path(self, obstacle: Obstacle, *, is_fetching: bool) -> bool:
        """Return whether a host without a sandbox has lacked a path that it could have had by a relative name."""
        if obstacle.kind == reasons.ABSOLUTE_PATH.kind:
            return True
        lacks_path = not (_PATH_FLAGS.isdisjoint(obstacle.options) or obstacle.may_disclose)
        return lacks_path and (is_fetching or self._has_options(obstacle))

    def _advise_options(self, obstacles: Sequence[Obstacle]) -> str:
        pairs = dict.fromkeys(pair for obstacle in obstacles for pair in _pair_options(obstacle.options))
        written = {os.path.realpath(value) for flag, value in pairs if flag == "--files"}
        words = [*(word for pair in pairs for word in pair), *self.options]
        options = _omit_option(words, "--read", lambda path: os.path.realpath(path) in written)  # both are an error
        command = self._build_command(options)
        if any(obstacle.may_disclose for obstacle in obstacles):
            return f"{reasons.DISCLOSURE_CONDITION}, run:\n  {command}"
        return f"To change that, run:\n  {command}"

    def _describe_remedy(self, obstacle: Obstacle) -> str:
        if not obstacle.remedy and obstacle.kind != reasons.UNSENDABLE.kind:  # that one's cause has a hint
            return "No option changes that."
        return "See the notice above." if obstacle in self.pools.explained else obstacle.remedy

    def _can_remove(self, obstacle: Obstacle) -> bool:
        """Return whether an obstacle's options would help. Naming one path would take all others from an added host."""
        if self._has_options(obstacle):
            return False
        return _PATH_FLAGS.isdisjoint(obstacle.options) or self._names_paths() or obstacle.may_disclose

    def _has_options(self, obstacle: Obstacle) -> bool:
        """Return whether the command already has all options that an obstacle asks for."""
        words = [part for word in self.options for part in word.split("=", 1)]
        return {*_pair_options(obstacle.options)} <= {*itertools.pairwise(words)}

    def _names_paths(self) -> bool:
        return any(word.partition("=")[0] in _PATH_FLAGS for word in self.options)

    def _list_missing_options(self) -> set[str]:
        return {word for _, obstacle in self.pools.obstacles.values() for word in obstacle.options}

    def _build_waiting_command(self, places: Iterable[str]) -> str:
        options = [word for place in places for word in ("--on", place)]
        options.append("--no-local")
        others = _omit_option(self.options, "--on", lambda _: True)
        options += [word for word in others if word not in ("--no-local", "--with-local")]
        return self._build_command(options)

    def _build_command(self, options: Sequence[str]) -> str:
        return shell.join(["swarm", "python", *options, *self.arguments])


def _pair_options(options: Sequence[str]) -> Iterator[tuple[str, str]]:
    return zip(options[::2], options[1::2], strict=True)


def _omit_option(options: Iterable[str], flag: str, is_omitted: Callable[[str], bool]) -> list[str]:
    """Return a command's options without some values of one."""
    kept = []
    words = iter(options)
    for word in words:
        name, separator, value = word.partition("=")
        if name != flag:
            kept.append(word)
            continue
        if not separator:
            value = next(words, "")
        if not is_omitted(value):
            kept += [flag, value]
    return kept


def _advise_on_connection(place: str) -> str:
    name, _, port = place.partition(":")
    if name and " " not in name and port.isdecimal():
        option = shell.join(["--on", f"ssh -p {port} {name}"])
        return f"ssh does not accept a port after a colon. Name the host like this:\n  {option}"
    return f"To test the connection, run:\n  {shell.join([*Place(place).words, 'true'])}"
