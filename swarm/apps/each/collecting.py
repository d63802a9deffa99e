"""The results of a job that another run has submitted."""

from __future__ import annotations

import base64
import functools
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from swarm.apps.each.formats import Command
from swarm.apps.each.gaps import Names, decode_names
from swarm.apps.each.jobs import CommandRoute
from swarm.apps.each.journal import Journal
from swarm.apps.functions.pool.futures import CallFuture
from swarm.client.results import Result
from swarm.content.call_groups import split_arguments
from swarm.content.calls import CODE_KIND, COMMAND_FUNCTION, Call
from swarm.content.serialization.codec import Codec
from swarm.errors import ConfigurationError, MalformedInput
from swarm.model import TERMINAL, Cid, JobId, Status
from swarm.wire import TaskView

if TYPE_CHECKING:
    from swarm.client.client import Client


class Collector:
    """The reader of one job.

    Args:
        is_repeated: The journal's run repeats the job, and needs only its own waiting commands. Otherwise, all of the
            job's commands are added to that run.
    """

    def __init__(self, client: Client, job: JobId, journal: Journal, *, is_repeated: bool) -> None:
        self._client: Final = client
        self._job: Final = job
        self._journal: Final = journal
        self._is_repeated: Final = is_repeated
        #: The tasks that may yet bring a command of the run.
        self._awaited: Final[set[str]] = set()
        self._download_names: Final = functools.cache(self._download)
        self._count = 0
        for view in client.tasks(job=job):
            self._add(view)

    def read_names(self, command: Command) -> Names | None:
        return None if command.names is None else self._download_names(command.names.cid)

    def collect(self) -> Iterator[tuple[Command, object]]:
        """Yield each command with its outcome, as soon as it has one. See ``Feed`` for outcomes."""
        if self._is_finished():
            return
        for result in self._client._follow_results(self._job, raw=True, should_stop=self._is_abandoned):
            if not self._journal.list_members(result.task):
                self._add(self._client.task(result.task))
            if result.task in self._awaited:
                yield from self._read(result)
                if result.status is not Status.FAILED or self._client.task(result.task).status in TERMINAL:
                    self._awaited.remove(result.task)  # otherwise, it has been retried
            if self._is_finished():
                return

    def _is_finished(self) -> bool:
        """Return whether no further result is needed. A killed run's last request may arrive late."""
        if self._awaited:
            return False
        view = self._client.job(self._job)
        if view.total > self._count:
            for task in self._client.tasks(job=self._job):
                if not self._journal.list_members(task.id):
                    self._add(task)
        is_growing = view.is_open and view.abandoned_at is None and not self._is_repeated
        return not (self._awaited or is_growing)

    def _is_abandoned(self) -> bool:
        return not self._awaited and self._is_finished()

    def _add(self, view: TaskView) -> None:
        commands = self._decode(view)
        self._count += 1
        self._journal.add_task(view.id, commands)
        for command in commands:
            if not self._is_repeated:
                trace = self._journal.find_finished(command, view.id if len(commands) == 1 else None)
                self._journal.add(command, is_done=trace is not None)
            if self._journal.find_unsaved(command) is not None:
                self._awaited.add(view.id)

    def _decode(self, view: TaskView) -> list[Command]:
        if view.kind != CODE_KIND or view.spec.get("function") != COMMAND_FUNCTION:
            raise ConfigurationError(
                "--into is only for a job that swarm each has sent to workers", hint="for other jobs, use -o FILE"
            )
        call = msgspec.convert(view.spec, Call)
        if isinstance(call.arguments, str):
            data = base64.b64decode(call.arguments) if call.is_base64 else call.arguments.encode()
        else:
            data = b"".join(self._client._read_input(self._job, part.content.cid) for part in call.list_parts())
        commands = []
        for arguments in [data] if call.group is None else split_arguments(data, call.group.size):
            (_, encoded, _), _ = Codec().decode_arguments(arguments, lambda file: Path(file.name))
            try:
                commands.append(msgspec.msgpack.decode(encoded, type=Command))
            except msgspec.DecodeError as exc:
                raise MalformedInput(f"task {view.id} has an invalid command: {exc}") from exc
        return commands

    def _read(self, result: Result) -> Iterator[tuple[Command, object]]:
        """Yield the commands that a task has run. A group may leave some to later tasks."""
        commands = self._journal.list_members(result.task)
        route = CommandRoute(name=COMMAND_FUNCTION, is_task=True, accepts_gaps=commands[0].accepts_gaps)
        outcomes: list[object]
        if result.group is not None:
            outcomes = route.read_group(result, CallFuture, self._client.stream_content)
        else:
            outcomes = [future := CallFuture[Any]()]
            route.deliver(result, future, self._client.stream_content)
        for command, outcome in zip(commands, outcomes, strict=False):
            if (number := self._journal.find_unsaved(command)) is not None:
                yield msgspec.structs.replace(command, number=number), outcome

    def _download(self, cid: Cid) -> Names:
        return decode_names(self._client._read_input(self._job, cid))
