"""The life of one place's worker, and of those that replace it."""

from __future__ import annotations

import asyncio
import contextlib
import enum
import json
import os
from collections.abc import Sequence
from typing import Final

import attrs

from swarm.dropin.hosts.commands import Prompts, build_command
from swarm.dropin.hosts.effects import Effects
from swarm.dropin.hosts.link import Link, LinkLost
from swarm.dropin.hosts.messages import Messages
from swarm.dropin.hosts.peers import Member, Peers
from swarm.dropin.hosts.places import Place
from swarm.dropin.hosts.root import Root
from swarm.dropin.hosts.setup import Plan, Setup, Supplies
from swarm.dropin.hosts.shell import HostError, Shell
from swarm.formatting.counts import number_of

__all__: list[str] = []

#: A place that starts within this time is not reported as connecting or queued.
_QUIET_S: Final = 2.0
_CHECK_INTERVAL_S: Final = 0.1
#: The pauses before a place is tried again. It is given up when so many workers in a row have finished no call.
_RETRY_DELAYS_S: Final = (0, 2, 5, 10, 30, 60, 120)
_SHOWN_LINES: Final = 4
_IN_PLACE_NOTICE: Final = (
    "Calls run in place on hosts that share this directory and environment. They run as you, without a sandbox, and "
    "nothing is copied."
)
_NO_SANDBOX_NOTICE: Final = (
    "{name} runs calls as you, without a sandbox, because {problem}. They can reach the paths of --read and --files "
    "only by relative names."
)


class State(enum.StrEnum):
    CONNECTING = "connecting"
    QUEUED = "queued"
    INSTALLING = "installing"
    WORKING = "working"
    LOST = "lost"
    #: It will not be tried again.
    FAILED = "failed"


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

    @property
    def name(self) -> str:
        """The place, and the machine that its command has led to."""
        is_obvious = not self._host or self._host.partition(".")[0] in self._title or " " not in self.place.text
        return self._title if is_obvious else f"{self._host} ({self._title})"

    async def run(self) -> None:
        """Keep a worker running until this is cancelled, or until the place has failed."""
        failures = 0
        while True:
            label = f"link:{os.urandom(8).hex()}"
            effects = Effects(lambda: self._hub.journal)
            error = await self._run_once(label, effects)
            finished = await self._hub.root.remove_worker(label) if self._has_worked else 0
            failures = 0 if finished else failures + 1
            is_final = not self._has_worked or failures == len(_RETRY_DELAYS_S)
            if is_final and self._has_worked:
                error = HostError(f"{failures} attempts in a row finished no call: {error}", hint=error.hint)
            if is_final or self.state is not State.LOST:
                self._report(State.FAILED if is_final else State.LOST, str(error), error.hint)
            if effects.has_unfinished:
                self._hub.messages.add_loss(self._host, effects.list_unfinished_files())
            if is_final:
                return
            self._host = ""
            await asyncio.sleep(_RETRY_DELAYS_S[failures])
            await self._hub.root.wait_for_work()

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
        link.send_message(
            options=options,
            python=plan.python,
            sandbox=plan.sandbox,
            directory=self._hub.supplies.directory if plan.python else None,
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
