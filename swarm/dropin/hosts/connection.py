"""The life of one place's worker, and of those that replace it."""

from __future__ import annotations

import asyncio
import contextlib
import enum
import json
import math
import os
import time
from collections.abc import Sequence
from typing import Final, Protocol

import attrs

from swarm.content.signed_pickles import KEY_VARIABLE
from swarm.dropin.hosts.effects import Effects
from swarm.dropin.hosts.link import Link, LinkLost, Socket
from swarm.dropin.hosts.messages import Messages
from swarm.dropin.hosts.peers import Member, Peers
from swarm.dropin.hosts.places import Place
from swarm.dropin.hosts.setup import Plan, Setup, Supplies
from swarm.dropin.hosts.shell import HostError, Prompts, Shell, build_command
from swarm.formatting.counts import number_of
from swarm.privacy.variables import list_inheritable

__all__: list[str] = []

#: A place that starts within this time is not reported as connecting or queued.
_QUIET_S: Final = 2.0
_CHECK_INTERVAL_S: Final = 0.1
_MAX_RETRY_S: Final = 60.0
#: A place is given up after this many workers without a result. Its time limit is probably too short for a call.
_MAX_FRUITLESS: Final = 5
#: A pool with unfinished calls makes a request about once a second.
_DEMAND_S: Final = 5.0
_SHOWN_LINES: Final = 4
_IN_PLACE_NOTICE: Final = (
    "Calls run in place on hosts that share this directory and environment. They run as you, without a sandbox, and "
    "nothing is copied."
)
_NO_SANDBOX_NOTICE: Final = (
    "{name} runs calls as you, without a sandbox, because {problem}. They can reach the paths of --read and --files "
    "only by relative names."
)


class Root(Protocol):
    """The hub's private root. A worker is identified by a label that only it has. The coroutines wait for the start."""

    #: The key for the hosts whose results are unpickled.
    result_key: str

    async def log_in(self, journal: str | None) -> dict[str, str]:
        """Return the program's ``url``, ``key`` and ``result_key``, given its journal."""

    async def invite(self) -> str:
        """Return a join link for one trusted worker."""

    async def connect(self) -> Socket:
        """Open a connection to the routes for workers."""

    def count_processes(self, label: str) -> int:
        """Return the number of a worker's processes, or 0 if it has not joined."""

    def list_addresses(self, label: str) -> Sequence[str]:
        """Return the multiaddrs of a worker's peer, if it has one."""

    async def has_tasks(self, label: str) -> bool:
        """Return whether a worker has tasks whose results have not arrived."""

    async def remove_worker(self, label: str) -> int:
        """Take back a lost worker's tasks without counting an attempt, and return how many it has finished."""


class State(enum.StrEnum):
    CONNECTING = "connecting"
    QUEUED = "queued"
    INSTALLING = "installing"
    WORKING = "working"
    LOST = "lost"
    #: It will not be tried again.
    FAILED = "failed"


class Demand:
    """The signs that the program has calls for workers. An idle one must not keep submitting batch jobs."""

    def __init__(self) -> None:
        self._noted: Final = asyncio.Event()
        self._noted_at = -math.inf

    @property
    def is_recent(self) -> bool:
        return time.monotonic() - self._noted_at < _DEMAND_S

    def note(self) -> None:
        self._noted_at = time.monotonic()
        self._noted.set()
        self._noted.clear()

    async def wait_for_next(self) -> None:
        await self._noted.wait()


@attrs.define(kw_only=True)
class Services:
    """What a hub's connections share.

    Attributes:
        journal: The path of the program's journal, once it is known.
    """

    root: Root
    supplies: Supplies
    peers: Peers
    messages: Messages
    prompts: Prompts
    grants: Sequence[str]
    demand: Demand = attrs.field(factory=Demand)
    journal: str | None = None


class Connection:
    """One worker of a place. ``title`` tells it from the place's others.

    Attributes:
        is_in_place: Whether its host shares the program's files. It is None until that is known.
    """

    def __init__(self, place: Place, title: str, hub: Services) -> None:
        self.place: Final = place
        self.state = State.CONNECTING
        self.is_in_place: bool | None = None
        self._title: Final = title
        self._hub: Final = hub
        self._host = ""
        self._has_worked = False
        #: The last command has ended before its shell answered.
        self._is_unreachable = False
        #: The number of workers in a row that have finished no call, although the program had some.
        self._fruitless = 0

    @property
    def name(self) -> str:
        """The place, and the machine that its command has led to."""
        is_obvious = not self._host or self._host.partition(".")[0] in self._title or " " not in self.place.text
        return self._title if is_obvious else f"{self._host} ({self._title})"

    async def run(self) -> None:
        """Keep a worker running until this is cancelled, or until the place has failed."""
        delay_s = 0.0
        while await self._run_and_report():
            has_failed = self._is_unreachable or self._fruitless > 1
            delay_s = min(_MAX_RETRY_S, 2 * delay_s + 2) if has_failed else 0
            await asyncio.sleep(delay_s)
            await self._hub.demand.wait_for_next()

    async def _run_and_report(self) -> bool:
        """Run one worker, say why it has ended, and return whether to replace it."""
        label = f"link:{os.urandom(8).hex()}"
        effects = Effects(lambda: self._hub.journal)
        was_unreachable = self._is_unreachable
        self._host = ""
        error = await self._run_once(label, effects)
        self._is_unreachable = not self._host
        if not self._has_worked:
            self._report(State.FAILED, str(error), error.hint)
            return False
        # The records omit a call that has only just started, and one whose result was on its way.
        has_lost_calls = self.is_in_place and await self._hub.root.has_tasks(label)
        if await self._hub.root.remove_worker(label):
            self._fruitless = 0
        elif self._host and self._hub.demand.is_recent:
            self._fruitless += 1
        is_final = self._fruitless == _MAX_FRUITLESS
        if is_final:
            self._report(State.FAILED, f"{_MAX_FRUITLESS} workers in a row finished no call: {error}", error.hint)
        elif not (was_unreachable and self._is_unreachable):
            self._report(State.LOST, str(error), error.hint)
        if has_lost_calls or effects.has_unfinished:
            self._hub.messages.add_loss(self._host, effects.list_unfinished_files())
        return not is_final

    async def _run_once(self, label: str, effects: Effects) -> HostError:
        """Run a worker, and return the reason why it has ended."""
        try:
            shell = await Shell.start(build_command(self.place), self._hub.prompts.variables)
        except HostError as exc:
            return exc
        try:
            await self._wait_for_start(shell)
            plan = await self._prepare(shell)
            await self._serve(shell, plan, label, effects)
        except (HostError, LinkLost) as exc:
            if str(exc):
                return exc if isinstance(exc, HostError) else HostError(str(exc))
            await shell.wait_for_errors()
        finally:
            await shell.close()
        return _read_error(shell)

    async def _wait_for_start(self, shell: Shell) -> None:
        def report() -> None:
            if self.place.is_queued:
                self._report(State.QUEUED, shell.errors[-1] if shell.errors else "")
            elif self.state is not State.LOST and not self._hub.prompts.is_open():
                self._report(State.CONNECTING)

        timer = asyncio.get_running_loop().call_later(_QUIET_S, report)
        try:
            await shell.wait_for_start()
        finally:
            timer.cancel()
        self._host = shell.host
        shell.errors.clear()  # they are banners

    async def _prepare(self, shell: Shell) -> Plan:
        setup = Setup(shell, self._hub.supplies, lambda what: self._report(State.INSTALLING, what))
        keeping_alive = asyncio.create_task(shell.keep_alive())
        try:
            self.is_in_place = await setup.is_shared()
            plan = await (setup.prepare_in_place() if self.is_in_place else setup.prepare_sandbox())
        finally:
            keeping_alive.cancel()
        await shell.hand_over(plan.command)
        return plan

    async def _serve(self, shell: Shell, plan: Plan, label: str, effects: Effects) -> None:
        link = Link(
            shell.pipes,
            lambda message: self._hub.peers.note_failure(label, str(message.get("no_peer"))[:200]),
            connect=self._hub.root.connect,
            on_records=effects.add if plan.python is not None else lambda _: None,
        )
        options = [f"--label={label}", f"--name={shell.host[:64]}"]
        if plan.sandbox is not None:
            options += [f"--grant={grant}" for grant in self._hub.grants]
        variables = list_inheritable(os.environ) if plan.python else {}  # sh cannot export bash's functions
        if plan.may_pickle:
            variables[KEY_VARIABLE] = self._hub.root.result_key
        link.send_message(
            options=options,
            variables=variables,
            python=plan.python,
            sandbox=plan.sandbox,
            paths=list(self._hub.supplies.paths) if plan.python else [],
            umask=self._hub.supplies.umask,
        )
        admitting = asyncio.create_task(self._admit(link, plan, label))
        try:
            await link.run()
        finally:
            admitting.cancel()
            self._hub.peers.members.pop(label, None)

    async def _admit(self, link: Link, plan: Plan, label: str) -> None:
        link.send_message(link=await self._hub.root.invite())
        if plan.peer_archive is not None:
            self._hub.peers.members[label] = Member(link, plan.peer_archive)
        while not (processes := self._hub.root.count_processes(label)):  # noqa: ASYNC110 -- it has no event
            await asyncio.sleep(_CHECK_INTERVAL_S)
        self._has_worked = True
        mode = " in place" if plan.python is not None else ""
        self._report(State.WORKING, suffix=f"{mode} on {number_of(processes, 'core')}")
        if plan.python is not None:
            self._hub.messages.say_once(_IN_PLACE_NOTICE)
        elif plan.sandbox is None:
            self._hub.messages.say_once(_NO_SANDBOX_NOTICE.format(name=self._host, problem=plan.sandbox_problem))

    def _report(self, state: State, detail: str = "", hint: str | None = None, *, suffix: str = "") -> None:
        self.state = state
        separator = " " if state is State.INSTALLING else ": "
        self._hub.messages.say(f"{self.name}: {state}{suffix}{separator if detail else ''}{detail}", hint)


def _read_error(shell: Shell) -> HostError:
    """Return what a command has said before it ended. Of the worker's log, only the reason for its exit matters."""
    lines = []
    for line in shell.errors:
        event = None
        with contextlib.suppress(ValueError):
            event = json.loads(line)
        if not isinstance(event, dict):
            lines.append(line)
        elif event.get("event") == "worker_failed":
            return HostError(str(event.get("error")), hint=str(event.get("hint") or ""))
    if any(line.startswith("Traceback") for line in lines):
        lines = lines[-1:]
    return HostError("\n".join(lines[-_SHOWN_LINES:]) or "the command has ended")
