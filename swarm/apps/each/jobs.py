"""The job of a run, on a pool's dispatcher. Each command is one call, so a command that fails is never paid."""

from __future__ import annotations

import base64
import itertools
import os
import shutil
import tempfile
from collections.abc import Iterable, Iterator
from concurrent.futures import BrokenExecutor, CancelledError
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import attrs
import msgspec

from swarm.apps.each import FUNCTION_NAME
from swarm.apps.each.journal import get_cache_directory
from swarm.apps.each.planning import Plan
from swarm.apps.each.running import Command, CommandFailed, MissingProgram, Source, copy_content, encode_stamps
from swarm.apps.functions.code.packing import collect_project
from swarm.apps.functions.definitions import Definition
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
from swarm.apps.programs.files.installed import send_installed
from swarm.client.jobs.job_options import JobOptions
from swarm.client.results import Result
from swarm.content.call_reports import GAP
from swarm.content.call_values import InputFile
from swarm.content.calls import CODE_KIND, Call, SentCode
from swarm.content.environment import UNKNOWN_PROGRAM, Kind
from swarm.content.machines import describe_machine
from swarm.content.serialization.codec import Codec, Encoded
from swarm.errors import ConfigurationError, GapError, MalformedInput, SwarmError, TaskError
from swarm.model import JobId, Reason, TaskId
from swarm.system.text import shell

if TYPE_CHECKING:
    from swarm.client.client import Client

#: The cause of a failure whose error output names the program.
MISSING_PROGRAM: Final = "a program is missing"
_GAP_REMEDY: Final = "If that cannot change the results, use --accept-gaps."
#: The limit on the commands that have been submitted and have not been saved.
_WINDOW: Final = 2_000
#: A smaller file travels within its task, which saves a request.
_MAX_INLINE_BYTES: Final = 2_000
_MAX_TITLE_BYTES: Final = 40
_WRITABLE: Final = 0o222
#: Only arguments within a task can be read again. This leaves room for the above, and for the list of uploads.
MAX_DETACHED_BYTES: Final = 10_000


@attrs.frozen(kw_only=True)
class _CommandRoute(SentRoute):
    """The route to workers that accept code. They have the function already, so its bundle has only programs."""

    def describe_no_worker(self, _definition: Definition, labels: Iterable[str], _unmet: TaskId | None) -> str:
        options = "".join(f" --label {shell.quote(label)}" for label in labels)
        needs = f" in a sandbox on {self.labels[0].partition(':')[2]}" if self.labels else ""
        return f"No worker accepts your commands{needs}. To start one, run:\n  swarm-worker LINK --accept-code{options}"

    def find_gap_error(self, result: Result) -> GapError | None:
        """Return an error if a script has left a file elsewhere, or has gone on without one of our programs."""
        report = read_environment(result)
        if report is None or result.reason not in (None, GAP):
            return None
        if gap := report.find_certain_gap():
            return GapError(f"{shell.quote(gap[1])} would stay on its worker\n{_GAP_REMEDY}")
        for kind, name in report.observations:
            if kind == Kind.PROGRAM and (name == UNKNOWN_PROGRAM or ("\0" not in name and shutil.which(name))):
                program = "a program" if name == UNKNOWN_PROGRAM else shell.quote(name)
                return GapError(f"its worker lacks {program}\n{_GAP_REMEDY}")
        return None


class _Workers(SharedSwarm):
    route_class = _CommandRoute


class Job:
    """A job that runs the commands of a plan."""

    def __init__(
        self, plan: Plan, definition: Definition, swarm: SharedSwarm, dispatcher: Dispatcher, *, is_paid: bool
    ) -> None:
        self._plan: Final = plan
        self._resources: Final = ExitStack()
        self._copies: Final[dict[str, Path]] = {}
        self._definition: Final = definition
        self._swarm: Final = swarm
        self._dispatcher: Final = dispatcher
        self._session: Final[Session] = dispatcher.connected.result()
        self._client: Final = self._session.run.client
        self.id: Final = self._session.run.job
        self._calls: Final = CallBuilder(swarm.open_route, is_spot_checked=False)
        route = swarm.open_route(definition) if plan.is_local else self._send_programs()
        route = attrs.evolve(route, name=FUNCTION_NAME, accepts_gaps=plan.accepts_gaps, is_paid=is_paid)
        self._draft: Final = Draft(definition=definition, route=route, arguments=Encoded(data=b"", is_binary=False))
        swarm.prepare(self._draft, self._calls)
        self._common: Final = {} if plan.is_local else {path: self._upload(path) for path in plan.common}

    def run(self, commands: Iterable[Command]) -> Iterator[tuple[Command, object]]:
        """Submit commands, and yield each with its outcome as soon as it has one. See ``Feed`` for outcomes."""
        feed = Feed(self._dispatcher, self._calls, self._draft, self._swarm.stream, lambda _: None)
        # On a shared swarm, each command has a task, so that it can be paid, retried and read later.
        is_grouped = self._plan.is_local and self._swarm.max_processes != 1 and not self._definition.checkpoint
        running: dict[int, Command] = {}
        try:
            for command in commands:
                arguments = self._encode(command)
                running[feed.add(arguments) if is_grouped else feed.add_task([arguments])[0]] = command
                for number, outcome in feed.take_finished(waits=len(running) >= _WINDOW).items():
                    yield running.pop(number), outcome
            while running:
                for number, outcome in feed.take_finished(waits=True).items():
                    yield running.pop(number), outcome
        finally:
            feed.abandon()
            self._resources.close()

    def detach(self, commands: Iterable[Command]) -> None:
        """Submit commands without futures, which would stay in memory, and leave the job running."""
        drafts = (attrs.evolve(self._draft, arguments=self._encode(command)) for command in commands)
        self._client.submit(map(self._session.tasks.build, drafts, itertools.count()), job=self.id, with_task_ids=False)
        self._dispatcher.detach()

    def _encode(self, command: Command) -> Encoded:
        uploads: list[InputFile] = []
        sources = tuple(self._add_content(source, uploads) for source in command.sources)
        command = msgspec.structs.replace(command, sources=sources, has_checkpoint=self._definition.checkpoint)
        title = command.argument[-_MAX_TITLE_BYTES:].decode(errors="replace")
        return self._draft.route.encode_arguments([title, msgspec.msgpack.encode(command), uploads], {})

    def _add_content(self, source: Source, uploads: list[InputFile]) -> Source:
        path = os.fsdecode(source.path)
        if self._plan.is_local:
            local_path = self._protect(path) if source.is_shared else Path(os.getcwd(), path)
            return msgspec.structs.replace(source, local_path=bytes(local_path))
        if path not in self._common and os.path.isfile(path) and os.path.getsize(path) <= _MAX_INLINE_BYTES:
            return msgspec.structs.replace(source, content=Path(path).read_bytes())
        upload, members = self._common.get(path) or self._upload(path)
        uploads.append(upload)
        source = msgspec.structs.replace(source, content=len(uploads) - 1)
        if upload.is_directory and not source.is_shared:
            stamps = self._client.upload_input(self.id, encode_stamps(Path(path), members))
            uploads.append(InputFile(stamps.cid, stamps.size_bytes, "stamps"))
            source = msgspec.structs.replace(source, stamps=len(uploads) - 1)
        return source

    def _protect(self, path: str) -> Path:
        """Return a read-only copy of a path of ``--read``, so that no command can change the original."""
        if path not in self._copies:
            directory = self._resources.enter_context(tempfile.TemporaryDirectory(dir=get_cache_directory()))
            copy = self._copies[path] = Path(directory, os.path.basename(path))
            copy_content(Path(path), copy)
            for one in (copy, *copy.rglob("*")):
                one.chmod(one.stat().st_mode & ~_WRITABLE)
        return self._copies[path]

    def _upload(self, name: str) -> tuple[InputFile, set[str]]:
        """Upload a file or a directory, and return it with the paths within it that were sent."""
        path = Path(name)
        if not path.is_dir():
            return InputFile.for_path(self._client.upload_input(self.id, path), path), set()
        members = self._plan.select_members(name)
        return InputFile.for_path(self._client._upload_directory(self.id, path, members), path), members

    def _send_programs(self) -> Route:
        if not self._client.kind_support(CODE_KIND).may_send_code:
            hint = f"ask the operator to run: swarm-root code allow {shell.quote(self._client.account().owner)}"
            raise ConfigurationError("the operator has not allowed you to send code", hint=hint)
        project = attrs.evolve(collect_project((), ()), installed=self._plan.installed)
        labels: tuple[str, ...] = ()
        if project.installed:
            if (machine := describe_machine()) is None:
                raise ConfigurationError("only Linux with glibc can send a conda environment")
            labels = (machine.label,)
            project = send_installed(project, self._client, self.id, Notices().add)
            assert project.installation is not None  # noqa: S101 -- it has just been sent
            # The worker's own interpreter runs the function, even if this program's is in that environment.
            project = attrs.evolve(project, installation=msgspec.structs.replace(project.installation, python=None))
        with tempfile.TemporaryDirectory(prefix="swarm-bundle-") as directory:
            project.write(Path(directory))
            bundle = self._client.upload_input(self.id, Path(directory))
        definition = self._definition
        code = SentCode(
            bundle=bundle, location=definition.location, version=definition.version, installed=project.archive
        )
        return _CommandRoute.for_function(definition, code=code, labels=labels)


@contextmanager
def open_job(plan: Plan, definition: Definition, options: JobOptions, max_running: int | None) -> Iterator[Job]:
    """Create a job. If the context ends with an exception, the job is cancelled."""
    processes = Processes(max_workers=max_running, context=None, initializer=None, initargs=())
    swarm = (
        LocalSwarm(processes, options.labels, os.environ) if plan.is_local else _Workers(processes, None, os.environ)
    )
    name = os.path.basename(next(iter(plan.template.programs), "sh")).encode(errors="replace").decode()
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


def list_commands(client: Client, job: JobId) -> Iterator[tuple[TaskId, Command]]:
    """Yield the tasks of a job with their commands, or raise ``ConfigurationError`` if it has others."""
    for view in client.tasks(job=job):
        if view.kind != CODE_KIND or view.spec.get("function") != FUNCTION_NAME:
            raise ConfigurationError(
                "--into is only for a job that swarm each has sent to workers", hint="for other jobs, use -o FILE"
            )
        call = msgspec.convert(view.spec, Call)
        if not isinstance(call.arguments, str):
            raise ConfigurationError("the commands of this job are too long to be read again")
        data = base64.b64decode(call.arguments) if call.is_base64 else call.arguments.encode()
        (_, encoded, _), _ = Codec().decode_arguments(data, lambda file: Path(file.name))
        try:
            command = msgspec.msgpack.decode(encoded, type=Command)
        except msgspec.DecodeError as exc:
            raise MalformedInput(f"task {view.id} has an invalid command: {exc}") from exc
        yield view.id, command


def read_result(client: Client, command: Command, result: Result) -> CallFuture[Any]:
    """Return a finished future for the result of a job that another program has submitted."""
    future: CallFuture[Any] = CallFuture()
    route = _CommandRoute(name=FUNCTION_NAME, is_task=True, accepts_gaps=command.accepts_gaps)
    route.deliver(result, future, client.stream_content)
    return future


def describe_failure(future: CallFuture[Any]) -> tuple[str, str] | None:
    """Return the cause of a command's failure, and its error output. Raise an error that concerns the whole job."""
    try:
        future.result()
    except CancelledError:
        return "cancelled", ""
    except GapError as error:
        cause, _, remedy = str(error).partition("\n")
        return cause, remedy
    except TaskError as error:
        if isinstance(error, MissingProgram):
            return MISSING_PROGRAM, error.message
        if isinstance(error, CommandFailed) and error.args:
            cause, _, errors = str(error.args[0]).partition("\n")
            return cause, errors
        if error.reason == Reason.RUN_TOO_LONG:
            return "it has exceeded --timeout", ""
        return f"{error.type_name or error.reason}: {error.message}", ""
    return None
