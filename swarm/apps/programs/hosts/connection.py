"""The runs of one place's worker. ``swarm.apps.programs.hosts.lifecycle`` decides when they start."""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import json
import os
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, Protocol

import attrs

from swarm.apps.functions.pool.disclosures import Disclosures
from swarm.apps.functions.privacy.variables import list_doubtful, list_inheritable, list_portable
from swarm.apps.programs.hosts.client import HostReport, State
from swarm.apps.programs.hosts.commands import Command, classify_failure
from swarm.apps.programs.hosts.effects import Effects
from swarm.apps.programs.hosts.lifecycle import IDLE_S, MAX_ATTEMPTS, Failure, Lifecycle, Phase, Slot
from swarm.apps.programs.hosts.link import Link, LinkLost, Socket
from swarm.apps.programs.hosts.messages import Messages
from swarm.apps.programs.hosts.peers import Member, Peers
from swarm.apps.programs.hosts.places import Place
from swarm.apps.programs.hosts.shell import HostError, Prompts, Shell
from swarm.apps.programs.hosts.supplies import Supplies
from swarm.apps.programs.hosts.trust import AddedHost
from swarm.apps.programs.hosts.uplink import Upload
from swarm.content.environment import DOUBTFUL_VARIABLE
from swarm.content.signed_pickles import KEY_VARIABLE
from swarm.system.text.counts import number_of

if TYPE_CHECKING:
    from swarm.apps.programs.hosts.setup import Plan

#: A place that starts within this time is not reported as queued, or as connecting.
_QUIET_QUEUE_S: Final = 2.0
_QUIET_LOGIN_S: Final = 10.0
_CHECK_INTERVAL_S: Final = 0.1
_HINTS: Final = {
    Failure.NEEDS_TERMINAL: "Run it in the foreground, or make sure that ssh logs in without a question: accept the "
    "host's key once, and use ssh-agent or ControlMaster.",
    Failure.WRONG_PASSWORD: "It is not tried again until you restart the program.",
}
_SHOWN_LINES: Final = 4
_IN_PLACE_NOTICE: Final = (
    "Calls run in place on hosts that share this directory and environment. They run as you, without a sandbox, and "
    "nothing is copied."
)
_NO_SANDBOX_NOTICE: Final = (
    "{name} runs calls as you, without a sandbox, because {problem}. They can reach your files only by relative names."
)


class Root(Protocol):
    """The hub's private root. A worker is identified by a label that only it has."""

    #: The key for the hosts whose results are unpickled.
    result_key: str
    #: The label that only the workers of added hosts can have, and the addresses of those that have connected.
    added_label: str
    added_workers: set[str]

    async def log_in(self, journal: str | None) -> dict[str, str]:
        """Wait for the start, and return the program's ``url``, ``key`` and ``result_key``, given its journal."""

    async def invite(self) -> str:
        """Wait for the start, and return a join link for one trusted worker."""

    async def connect(self, *, is_added: bool) -> Socket:
        """Open a host's connection to the routes for workers."""

    def count_processes(self, label: str) -> int:
        """Return the number of a worker's processes, or 0 if it has not joined."""

    def get_address(self, label: str) -> str:
        """Return the address of a worker that has joined."""

    def is_preparing(self, label: str) -> bool:
        """Return whether a worker is installing or downloading something for a job."""

    async def count_tasks(self) -> dict[str, tuple[int, int]]:
        """Return the numbers of each worker's running and finished tasks, by its labels."""

    def list_addresses(self, label: str) -> Sequence[str]:
        """Return the multiaddrs of a worker's peer, if it has one."""

    async def list_tasks(self, label: str) -> list[str]:
        """Return the IDs of a worker's unfinished tasks."""

    async def remove_worker(self, label: str) -> int:
        """Take back a lost worker's tasks without counting an attempt, and return how many it has finished."""


@attrs.define(kw_only=True)
class Services:
    """What a hub's connections share.

    Attributes:
        inherited: The variables with which the program has started. Its own changes travel with its tasks.
        journal: The path of the program's journal, once it is known.
        interrupted: The IDs of the tasks that have lost a host on which they ran in place.
    """

    root: Root
    supplies: Supplies
    peers: Peers
    messages: Messages
    prompts: Prompts
    grants: Sequence[str]
    inherited: dict[str, str]
    journal: str | None = None
    interrupted: set[str] = attrs.field(factory=set)


class Connection:
    """One worker of a place. ``title`` tells it from the place's others.

    Attributes:
        added: The record of its host, if the user has added that.
        is_in_place: Whether its host shares the program's files. It is None until that is known.
        label: The label of its latest worker.
        report: What the program's verdict needs.
    """

    def __init__(
        self, place: Place, command: Command, title: str, services: Services, added: AddedHost | None, *, upload: Upload
    ) -> None:
        self.upload: Final = upload
        self.place: Final = place
        self.added: Final = added
        self.slot: Final = Slot(
            destination=command.destination, is_batch_job=command.is_batch_job, is_step=command.is_step
        )
        self.label = ""
        self._command: Final = command
        self.is_in_place: bool | None = None
        self._title: Final = title
        self._services: Final = services
        self._host = ""
        self._last_message = ""
        self.report = HostReport(place.text, is_added=added is not None, mode=added.mode if added else "")
        self._deadline: asyncio.Timeout | None = None

    @property
    def name(self) -> str:
        """The place, and the machine that its command has led to."""
        is_obvious = (
            not self._host
            or self._host.partition(".")[0] in self._title
            or self.place.words == ["ssh", self.place.text]
        )
        return self._title if is_obvious else f"{self._host} ({self._title})"

    async def run(self, lifecycle: Lifecycle) -> None:
        """Run one worker, and say why it has ended."""
        self.label = f"link:{os.urandom(8).hex()}"
        self._host = ""
        effects = Effects(lambda: self._services.journal)
        try:
            error, failure = await self._run_command(effects)
        except Exception as exc:  # noqa: BLE001 -- the worker's tasks must still be taken back
            error, failure = HostError(repr(exc)), Failure.INTERNAL
        phase = self.slot.phase
        has_lost_calls = effects.has_unfinished and phase is not Phase.RELEASING  # a cancelled call never finishes
        if self.slot.has_worked:
            # The records omit a call that has only just started, and one whose result was on its way.
            if self.is_in_place and (tasks := await self._services.root.list_tasks(self.label)):
                self._services.interrupted.update(tasks)
                has_lost_calls = True
            self.slot.finished = await self._services.root.remove_worker(self.label)
        lifecycle.note_end(self.slot, failure, has_reached_host=bool(self._host), now=time.monotonic())
        if phase is Phase.RELEASING:
            self._report(State.RELEASED, suffix=f" after {IDLE_S:.0f} s without calls")
        elif self.slot.has_worked and self.slot.strikes >= MAX_ATTEMPTS:
            self._report(State.FAILED, f"{MAX_ATTEMPTS} workers in a row finished no call: {error}", error.hint)
        elif self.slot.has_failed:
            self._report(State.FAILED, str(error), _HINTS.get(failure, error.hint))
        elif self._host or self.slot.failures == 1:
            self._report(State.LOST, str(error), error.hint)
        if has_lost_calls:
            self._services.messages.add_loss(self._host, effects.list_unfinished_files())

    def note_tasks(self, running: int, finished: int, *, now: float) -> None:
        self.slot.note_tasks(running, finished, now=now)
        if self._services.root.is_preparing(self.label):
            self.report = self.report._replace(state=State.PREPARING)

    def release(self) -> None:
        if self._deadline is not None:
            self._deadline.reschedule(0)

    async def _run_command(self, effects: Effects) -> tuple[HostError, Failure]:
        """Run a worker, and return the reason why it has ended."""
        prompts = self._services.prompts
        try:
            shell = await Shell.start(
                self._command, prompts.build_variables(self.label), prompts.choose_group(self.place)
            )
        except HostError as exc:
            return exc, Failure.OTHER
        try:
            importlib.import_module("swarm.apps.programs.hosts.setup")  # while the command logs in
            await self._wait_for_start(shell)
            plan = await self._prepare(shell)
            await self._serve(shell, plan, self.label, effects)
        except HostError as exc:
            if str(exc):
                return exc, Failure.OTHER
        except LinkLost as exc:
            if str(exc):
                return HostError(str(exc)), Failure.TRANSIENT
            await shell.wait_for_errors()
        finally:
            await shell.close()
        failure = classify_failure(
            "\n".join(shell.errors),
            has_logged_in=shell.has_logged_in,
            has_sent_password=prompts.has_sent_password(self._command, self.label),
        )
        return _read_error(shell), failure

    async def _wait_for_start(self, shell: Shell) -> None:
        def report() -> None:
            if self.place.is_queued:
                self._report(State.QUEUED, shell.errors[-1] if shell.errors else "")
            elif self.slot.starts_without_calls and not self.slot.failures and not self._services.prompts.is_open():
                self._report(State.CONNECTING)

        quiet_s = _QUIET_QUEUE_S if self.place.is_queued else _QUIET_LOGIN_S
        timer = asyncio.get_running_loop().call_later(quiet_s, report)
        try:
            await shell.wait_for_start(self.slot.note_login)
        finally:
            timer.cancel()
        self.slot.note_login()
        self._host = shell.host
        shell.errors.clear()  # they are banners
        self.report = self.report._replace(state=State.INSTALLING, error="")

    async def _prepare(self, shell: Shell) -> Plan:
        from swarm.apps.programs.hosts.setup import Setup

        setup = Setup(shell, self._services.supplies, self.upload, lambda what: self._report(State.INSTALLING, what))
        keeping_alive = asyncio.create_task(shell.keep_alive())
        try:
            self.is_in_place = await setup.is_shared()
            plan = await (setup.prepare_in_place() if self.is_in_place else setup.prepare_sandbox())
        finally:
            keeping_alive.cancel()
        self.report = self.report._replace(state=State.CONNECTING, mode=plan.mode)
        await shell.hand_over(plan.command)
        return plan

    async def _serve(self, shell: Shell, plan: Plan, label: str, effects: Effects) -> None:
        link = Link(
            shell.pipes,
            lambda message: self._services.peers.note_failure(label, str(message.get("no_peer"))[:200]),
            connect=lambda: self._services.root.connect(is_added=self.added is not None),
            on_records=effects.add if plan.python is not None else lambda _: None,
        )
        options = [f"--label={label}", f"--name={shell.host[:64]}"]
        if self.added is not None:
            options.append(f"--label={self._services.root.added_label}")
        if plan.sandbox is not None:
            options += [f"--grant={grant}" for grant in self._services.grants]
        link.send_message(
            label=label,
            options=options,
            variables=self._list_variables(plan),
            python=plan.python,
            sandbox=plan.sandbox,
            paths=list(self._services.supplies.paths) if plan.python else [],
            umask=self._services.supplies.umask,
        )
        admitting = asyncio.create_task(self._admit(shell, link, plan, label))
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(None) as self._deadline:
                    await link.run()
        finally:
            self._deadline = None
            admitting.cancel()
            self._services.peers.members.pop(label, None)

    def _list_variables(self, plan: Plan) -> dict[str, str]:
        """Return the variables of this host's calls. No task has them, so other hosts cannot get them."""
        variables = {}
        if plan.python is not None:
            variables = list_inheritable(os.environ)  # sh cannot export bash's functions
        elif self.added is not None:
            variables = list_portable(self._services.inherited)
        if plan.python is not None or self.added is not None:
            variables[DOUBTFUL_VARIABLE] = json.dumps(list(filter(str.isprintable, list_doubtful(os.environ))))
        if self.added is not None:
            variables[KEY_VARIABLE] = self.added.derive_key(self._services.root.result_key)
        elif plan.may_pickle:
            variables[KEY_VARIABLE] = self._services.root.result_key
        return variables

    async def _admit(self, shell: Shell, link: Link, plan: Plan, label: str) -> None:
        link.send_message(link=await self._services.root.invite())
        if plan.peer_archive is not None:
            self._services.peers.members[label] = Member(link, plan.peer_archive)
        while not (processes := self._services.root.count_processes(label)):  # noqa: ASYNC110 -- it has no event
            await asyncio.sleep(_CHECK_INTERVAL_S)
        shell.errors.clear()  # the worker's banner would pass for the reason of its end
        self.slot.note_joined(now=time.monotonic())
        self.report = self.report._replace(
            state=State.JOINED,
            cores=processes,
            workers=(*self.report.workers, self._services.root.get_address(label)),
            is_in_place=plan.python is not None,
        )
        self._announce(plan, processes)

    def _announce(self, plan: Plan, processes: int) -> None:
        """Say that the worker has joined, unless it has done so at once, and just as in the previous run."""
        mode = " in place" if plan.python is not None else ""
        suffix = f"{mode} with {number_of(processes, 'core')}"
        has_changed = Disclosures(os.getcwd(), self._title).record(suffix + plan.sandbox_problem)
        if has_changed or self._last_message:
            self._report(State.JOINED, suffix=suffix)
        if not has_changed:
            return
        if plan.python is not None:
            self._services.messages.say_once(_IN_PLACE_NOTICE)
        elif plan.sandbox is None:
            self._services.messages.say_once(_NO_SANDBOX_NOTICE.format(name=self._host, problem=plan.sandbox_problem))

    def _report(self, state: State, detail: str = "", hint: str | None = None, *, suffix: str = "") -> None:
        error = detail.replace("\n", "\n\t") if state in (State.LOST, State.FAILED) else ""
        self.report = self.report._replace(state=state, error=error, hint=hint or "")
        separator = " " if state is State.INSTALLING else ": "
        message = f"{self.name}: {state}{suffix}{separator if detail else ''}{detail}"
        if message != self._last_message:  # each of a program's many pools may try a failed place
            self._services.messages.say(message, hint)
        self._last_message = message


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
