"""The job of a run, on a pool's dispatcher. Each command is one call, so a command that fails is never paid."""

from __future__ import annotations

import itertools
import os
import shutil
import tempfile
from collections.abc import Generator, Iterable, Iterator
from concurrent.futures import BrokenExecutor, CancelledError
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

import attrs
import msgspec

from swarm.apps.each.formats import MISSING_PROGRAM, Command, Outcome
from swarm.apps.each.planning import Plan
from swarm.apps.each.running import CommandFailed, MissingProgram
from swarm.apps.each.uploads import Attached, Uploader, copy_locales
from swarm.apps.functions.code.packing import collect_project
from swarm.apps.functions.definitions import Definition
from swarm.apps.functions.guest import CODE_DIRECTORY
from swarm.apps.functions.pool.bundles import read_environment
from swarm.apps.functions.pool.calls import CallBuilder, Draft
from swarm.apps.functions.pool.dispatcher import Dispatcher
from swarm.apps.functions.pool.feed import Feed
from swarm.apps.functions.pool.futures import CallFuture
from swarm.apps.functions.pool.notices import Notices
from swarm.apps.functions.pool.processes import Processes
from swarm.apps.functions.pool.routes import Route
from swarm.apps.functions.pool.sent_code import SentRoute
from swarm.apps.functions.pool.swarms import LocalSwarm, Session, SharedSwarm, open_session
from swarm.apps.functions.zones import read_zone
from swarm.apps.programs.files.installed import send_installed
from swarm.client.jobs.job_options import JobOptions
from swarm.client.results import Result
from swarm.content.call_reports import GAP
from swarm.content.calls import CODE_KIND, COMMAND_FUNCTION, SUPERVISED_LABEL, SentCode
from swarm.content.environment import UNKNOWN_PROGRAM, Kind
from swarm.content.locales import LOCALES_DIRECTORY
from swarm.content.machines import describe_machine
from swarm.content.serialization.codec import Encoded
from swarm.errors import ConfigurationError, GapError, SwarmError, TaskError
from swarm.model import Reason, TaskId
from swarm.system.text import shell

#: The limit on the commands that have been submitted and have not been saved.
_WINDOW: Final = 2_000
_MAX_TITLE_BYTES: Final = 40


@attrs.frozen(kw_only=True)
class CommandRoute(SentRoute):
    """The route to workers that accept code. They have the function already, so its bundle has only programs."""

    def describe_no_worker(self, _definition: Definition, labels: Iterable[str], _unmet: TaskId | None) -> str:
        options = "".join(f" --label {shell.quote(label)}" for label in labels)
        machines = [label.partition(":")[2] for label in self.labels if label != SUPERVISED_LABEL]
        needs = f" in a sandbox on {machines[0]}" if machines else ""
        message = (
            f"No worker can run your commands{needs}. To start one, run:\n  swarm-worker LINK --accept-code{options}"
        )
        if SUPERVISED_LABEL in self.labels:
            message += "\nIt must be able to observe them, which needs Linux and ptrace, unless you add --accept-gaps."
        return message

    def find_gap_error(self, result: Result) -> GapError | None:
        """Return the gap of a command that a worker of 0.8.0 has run. Later ones have a trace instead of a report."""
        report = read_environment(result)
        if report is None or result.reason not in (None, GAP):
            return None
        if gap := report.find_certain_gap():
            return GapError(f"{shell.quote(gap[1])} would stay on its worker")
        for kind, name in report.observations:
            if kind == Kind.PROGRAM and (name == UNKNOWN_PROGRAM or ("\0" not in name and shutil.which(name))):
                return GapError(f"its worker lacks {'a program' if name == UNKNOWN_PROGRAM else shell.quote(name)}")
        return None


class _Workers(SharedSwarm):
    route_class = CommandRoute


class Job:
    """A job that runs the commands of a plan."""

    def __init__(
        self, plan: Plan, definition: Definition, swarm: SharedSwarm, dispatcher: Dispatcher, *, is_paid: bool
    ) -> None:
        self._plan: Final = plan
        self._definition: Final = definition
        self._swarm: Final = swarm
        self._dispatcher: Final = dispatcher
        self._session: Final[Session] = dispatcher.connected.result()
        self._client: Final = self._session.run.client
        self.id: Final = self._session.run.job
        self._calls: Final = CallBuilder(swarm.open_route, is_spot_checked=False)
        route = swarm.open_route(definition) if plan.options.is_local else self._send_programs()
        route = attrs.evolve(route, name=COMMAND_FUNCTION, accepts_gaps=plan.options.accepts_gaps)
        self._draft: Final = Draft(definition=definition, route=route, arguments=Encoded(data=b"", is_binary=False))
        swarm.prepare(self._draft, self._calls)
        # Otherwise, each command has a task, so that it can be paid, compared or resumed.
        self._is_grouped: Final = not (
            is_paid or plan.options.is_compared or definition.checkpoint or swarm.max_processes == 1
        )

    def run(self, commands: Iterable[Command]) -> Generator[tuple[Command, object]]:
        """Submit commands, and yield each with its outcome as soon as it has one. See ``Feed`` for outcomes."""
        feed = Feed(self._dispatcher, self._calls, self._draft, self._swarm.stream, lambda _: None)
        running: dict[int, Command] = {}
        try:
            for attached in self._attach(commands, shares_packs=self._is_grouped):
                arguments = self._encode(attached)
                number = (
                    feed.add(arguments) if self._is_grouped and attached.is_small else feed.add_task([arguments])[0]
                )
                running[number] = attached.command
                for number, outcome in feed.take_finished(waits=len(running) >= _WINDOW).items():
                    yield running.pop(number), outcome
            while running:
                for number, outcome in feed.take_finished(waits=True).items():
                    yield running.pop(number), outcome
        finally:
            feed.abandon()

    def detach(self, commands: Iterable[Command], names: bytes) -> None:
        """Submit commands without futures, which would stay in memory, and leave the job running."""
        stored = self._client.upload_input(self.id, names)
        commands = (msgspec.structs.replace(command, names=stored) for command in commands)
        attached = self._attach(commands, shares_packs=False)
        drafts = (attrs.evolve(self._draft, arguments=self._encode(one)) for one in attached)
        self._client.submit(map(self._session.tasks.build, drafts, itertools.count()), job=self.id, with_task_ids=False)
        self._dispatcher.detach()

    def _attach(self, commands: Iterable[Command], *, shares_packs: bool) -> Iterator[Attached]:
        if self._plan.options.is_local:
            return (Attached(_refer_to_originals(command), [], is_small=True) for command in commands)
        return Uploader(self._plan, self._client, self.id).attach(commands, shares_packs=shares_packs)

    def _encode(self, attached: Attached) -> Encoded:
        command = msgspec.structs.replace(attached.command, has_checkpoint=self._definition.checkpoint)
        title = command.argument[-_MAX_TITLE_BYTES:].decode(errors="replace")
        return self._draft.route.encode_arguments([title, msgspec.msgpack.encode(command), attached.uploads], {})

    def _send_programs(self) -> Route:
        if not self._client.kind_support(CODE_KIND).may_send_code:
            hint = f"ask the operator to run: swarm-root code allow {shell.quote(self._client.account().owner)}"
            raise ConfigurationError("the operator has not allowed you to send code", hint=hint)
        project = attrs.evolve(collect_project((), ()), installed=self._plan.installed, zone=read_zone())
        labels: tuple[str, ...] = () if self._plan.options.accepts_gaps else (SUPERVISED_LABEL,)
        if project.installed:
            if (machine := describe_machine()) is None:
                raise ConfigurationError("only Linux with glibc can send a conda environment")
            labels = (machine.label, *labels)
            project = send_installed(project, self._client, self.id, Notices().add)
            assert project.installation is not None  # noqa: S101 -- it has just been sent
            # The worker's own interpreter runs the function, even if this program's is in that environment.
            project = attrs.evolve(project, installation=msgspec.structs.replace(project.installation, python=None))
        with tempfile.TemporaryDirectory(prefix="swarm-bundle-") as directory:
            project.write(Path(directory))
            copy_locales(Path(directory, CODE_DIRECTORY, LOCALES_DIRECTORY))
            bundle = self._client.upload_input(self.id, Path(directory))
        definition = self._definition
        code = SentCode(
            bundle=bundle,
            location=definition.location,
            version=definition.version,
            installed=project.archive,
            is_on_disk=True,
        )
        return CommandRoute.for_function(definition, code=code, labels=labels)


def _refer_to_originals(command: Command) -> Command:
    sources = (msgspec.structs.replace(one, local_path=os.path.abspath(one.path)) for one in command.sources)
    return msgspec.structs.replace(command, sources=tuple(sources))


@contextmanager
def open_job(plan: Plan, definition: Definition, options: JobOptions, max_running: int | None) -> Iterator[Job]:
    """Create a job. If the context ends with an exception, the job is cancelled."""
    processes = Processes(max_workers=max_running, context=None, initializer=None, initargs=())
    swarm: SharedSwarm = _Workers(processes, None, os.environ)
    if plan.options.is_local:
        swarm = LocalSwarm(processes, options.labels, os.environ)
    name = os.path.basename(next(iter(plan.template.programs), "bash")).encode(errors="replace").decode()
    dispatcher = Dispatcher(swarm, partial(open_session, swarm, options, (), name))
    try:
        yield Job(plan, definition, swarm, dispatcher, is_paid=options.reward_wei > 0)
    except BaseException as exc:
        dispatcher.abort()
        if isinstance(exc, BrokenExecutor):
            raise SwarmError(str(exc.__cause__ or exc)) from exc
        raise
    finally:
        dispatcher.close()
        dispatcher.wait()


def describe_failure(future: CallFuture[Any]) -> tuple[str, Outcome] | None:
    """Return the cause of a command's failure, and what it has printed. Raise an error that concerns the whole job."""
    try:
        future.result()
    except CancelledError:
        return "cancelled", Outcome()
    except GapError as error:
        return str(error), Outcome()
    except TaskError as error:
        if isinstance(error, MissingProgram):
            return MISSING_PROGRAM, Outcome(errors=error.message.encode(errors="replace"))
        if isinstance(error, CommandFailed) and error.args:
            cause, _, errors = str(error.args[0]).partition("\n")  # 0.8.0 has put the error output there
            with suppress(IndexError, TypeError, msgspec.DecodeError):
                return cause, msgspec.msgpack.decode(error.args[1], type=Outcome)
            return cause, Outcome(errors=errors.encode(errors="replace"))
        if error.reason == Reason.RUN_TOO_LONG:
            return "it exceeded --timeout", Outcome()
        return f"{error.type_name or error.reason}: {error.message}", Outcome()
    return None
