"""The function that runs one command, in a directory that has only its files. Sandboxes import this module."""

from __future__ import annotations

import contextlib
import errno
import itertools
import json
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from swarm.apps.each.formats import Command, Miss, Trace, describe_exit
from swarm.apps.each.outputs import MAX_ERROR_BYTES, Outputs, read_end
from swarm.apps.each.workspace import USES_FILE, Record, Stamps, Workspace, can_create, get_directory, remove
from swarm.apps.functions.exceptions import WorkerFault
from swarm.apps.functions.guest import can_supervise
from swarm.content.environment import CHECKPOINT_VARIABLE
from swarm.content.layout import RESERVED_PATHS
from swarm.content.locales import LOCALE_VARIABLES, LOCALES_DIRECTORY, mark_missing_locales
from swarm.content.serialization.files import File
from swarm.system.files.atomic import write_private
from swarm.system.process.portable import sync_file
from swarm.system.text.shell import quote

if TYPE_CHECKING:
    from swarm.apps.each.tracing import Tracer

#: The shell's exit code for a program that it cannot find.
_NOT_FOUND: Final = 127
#: The clock for files lags behind the precise one.
_TICK_NS: Final = 50_000_000
#: A process serves one job.
_runners: Final[list[_Runner]] = []


class CommandFailed(Exception):
    """A command's failure. Its first argument is the cause, and its second is an encoded ``Outcome``."""

    def __str__(self) -> str:
        return str(self.args[0])


class _Obstructed(Exception):
    """A command has failed because of stubs. Each argument is the path of one."""


class MissingProgram(ImportError):
    """A worker lacks a program. As for a missing module, another worker gets the call."""


def run_command(_title: str, data: bytes, uploads: list[Path]) -> tuple[bytes, list[File]]:
    """Run an encoded ``Command``, and return its encoded ``Outcome`` and large files. Lists of tasks show the title.

    Raises:
        CommandFailed: It has failed, or has written a file that cannot be returned.
        MissingProgram: This worker cannot run it.
        WorkerFault: This worker has no room for its files.
    """
    command = msgspec.msgpack.decode(data, type=Command)
    if not _runners:
        _runners.append(_Runner(command))
    try:
        return _runners[0].run(command, uploads)
    except OSError as exc:
        if exc.errno in (errno.ENOSPC, errno.EDQUOT):
            raise WorkerFault(f"its worker had no room for its files ({exc.strerror})") from exc
        raise


class _Runner:
    """The runner of one job's commands, given the first one."""

    def __init__(self, command: Command) -> None:
        self._scratch: Final = os.path.realpath(tempfile.mkdtemp(dir=os.fsdecode(command.scratch) or Path.home()))
        self._checkpoint: Final = os.path.realpath(os.environ[CHECKPOINT_VARIABLE]) if command.has_checkpoint else None
        self._top: Final = f"{self._checkpoint or self._scratch}/swarm-command"
        self._output: Final = f"{self._top}/swarm-command" if self._checkpoint else f"{self._scratch}/output"
        self._errors: Final = f"{self._scratch}/errors"
        #: It also has the large outputs of the last command, which the worker reads before the next one.
        self._temporary: Final = f"{self._scratch}/temporary"
        os.mkdir(self._temporary)
        self._has_root: Final = _has_own_root(command)
        self._workspaces: Final[dict[str, Workspace]] = {}
        self._programs: Final[set[str]] = set()
        self._tracer: Tracer | None = None
        if command.home:
            _set_locale(command)
        if can_supervise():
            from swarm.apps.each import tracing  # it needs Linux

            self._tracer = tracing.Tracer(command, self._scratch, self._checkpoint)
        elif command.directory and not command.accepts_gaps:
            raise WorkerFault("its worker cannot observe commands")

    def run(self, command: Command, uploads: Sequence[Path]) -> tuple[bytes, list[File]]:
        try:
            return self._run_once(command, uploads)
        except _Obstructed as exc:
            stubs = tuple(stub for stub in command.stubs if stub.path not in exc.args)
        if self._checkpoint is not None:
            remove(f"{self._checkpoint}/state")
            self._workspaces.clear()
        return self.run(msgspec.structs.replace(command, stubs=stubs), uploads)

    def _run_once(self, command: Command, uploads: Sequence[Path]) -> tuple[bytes, list[File]]:
        workspace = self._choose_workspace(command)
        variables = self._list_variables(command, workspace)
        record = Record(
            Trace([(Miss.UNCONDITIONAL, b"it was not observed")], is_volatile=bool(command.scratch)), None, set()
        )
        stamps: Stamps | None = None
        try:
            started_ns = self._prepare(command, workspace, uploads)
            code = self._run_shell(command, workspace, variables)
            if self._tracer is not None:
                record = self._tracer.end(command, workspace)
            stamps = workspace.scan(record.changed)
            stamps.pop(self._output, None)
            kept = None if self._checkpoint else self._temporary
            outputs = Outputs(command, workspace, stamps, record.changed or (), output=self._output, kept=kept)
            if record.has_read_stub:
                report = outputs.encode_failure(b"", record.trace, has_output=False)
                raise CommandFailed("it needs an earlier output", report)
            if code and record.obstacles:
                raise _Obstructed(*record.obstacles)
            errors = read_end(self._errors, MAX_ERROR_BYTES)
            errors += _check_success(command, code, errors, record, outputs)
            return outputs.encode_success(errors, record.trace, started_ns), outputs.files
        finally:
            if self._checkpoint is None:
                workspace.clean(stamps or workspace.scan(None), (*record.created, self._output))

    def _choose_workspace(self, command: Command) -> Workspace:
        """Use the sandbox's root, unless a source such as ``/usr/share/dict/words`` has a read-only place there."""
        outside = (source.path for source in command.sources if source.path.startswith(b".."))
        paths = (os.fsdecode(os.path.normpath(os.path.join(command.directory, path))) for path in outside)
        prefix = "" if self._has_root and all(can_create(os.path.dirname(path)) for path in paths) else self._top
        if prefix not in self._workspaces:
            self._workspaces[prefix] = Workspace(prefix, command)
        return self._workspaces[prefix]

    def _list_variables(self, command: Command, workspace: Workspace) -> dict[bytes, bytes]:
        path = os.pathsep.join((*command.search_path, os.environ.get("PATH", os.defpath)))
        # Within a pipeline, the exit code would not show a missing program, and no other worker would get the call.
        for program in sorted({command.shell, *command.programs} - self._programs):
            if shutil.which(program, path=path) is None:
                raise MissingProgram(f"{program}: not found")
            self._programs.add(program)
        variables = {**os.environb, b"PATH": os.fsencode(path), **command.variables}
        variables.pop(b"OLDPWD", None)
        variables.pop(b"PWD", None)
        if command.home:
            variables[b"HOME"] = os.fsencode(workspace.prefix) + command.home
        if not (command.scratch and b"TMPDIR" in variables):
            variables[b"TMPDIR"] = os.fsencode(self._temporary)
        if self._checkpoint is not None:
            variables[CHECKPOINT_VARIABLE.encode()] = os.fsencode(f"{self._checkpoint}/state")
        return variables

    def _prepare(self, command: Command, workspace: Workspace, uploads: Sequence[Path]) -> int:
        """Give a command its files, and return the time of its first start."""
        if os.listdir(self._temporary):
            remove(self._temporary)
            os.mkdir(self._temporary)
        if self._checkpoint is None:
            workspace.prepare(command, uploads)
            return time.time_ns() - _TICK_NS
        state = Path(self._checkpoint, "state")
        record = Path(self._checkpoint, "inputs.json")
        state.mkdir(exist_ok=True)
        if os.listdir(state):  # an interrupted run has saved it
            workspace.resume(command, {path: tuple(stamp) for path, stamp in json.loads(record.read_bytes()).items()})
        else:
            remove(self._top)
            remove(f"{self._checkpoint}/{USES_FILE}")
            workspace.prepare(command, uploads)
            for path in filter(os.path.isfile, workspace.given):
                with open(path, "rb") as file:
                    sync_file(file.fileno())
            write_private(record, json.dumps(workspace.given).encode())
        return record.stat().st_mtime_ns - _TICK_NS

    def _run_shell(self, command: Command, workspace: Workspace, variables: dict[bytes, bytes]) -> int:
        with contextlib.ExitStack() as files:
            errors = files.enter_context(open(self._errors, "wb"))
            inherited: list[int] = []
            if self._tracer is None:
                inherited.append(files.enter_context(_wait_for_descendants()))
            else:
                self._tracer.begin(os.path.realpath(os.fsdecode(variables[b"TMPDIR"])))
            return subprocess.call(
                command.list_arguments(),
                cwd=workspace.directory or "/",
                env=variables,
                stdin=subprocess.DEVNULL,
                stdout=files.enter_context(open(self._output, "ab")),  # the supervisor then watches its disk
                stderr=errors,
                pass_fds=inherited,
                umask=command.umask,
            )


def _has_own_root(command: Command) -> bool:
    """Return whether this is a sandbox with a writable root, which can give commands the user's absolute paths."""
    directory = get_directory(command)
    if not command.home or command.has_checkpoint or str(Path.cwd().parent) not in RESERVED_PATHS:
        return False
    is_taken = os.path.isdir(directory) and bool(os.listdir(directory))
    return can_supervise() and not is_taken and all(map(can_create, ("/", directory, os.fsdecode(command.home))))


def _set_locale(command: Command) -> None:
    variables = {os.fsdecode(name): os.fsdecode(value) for name, value in command.variables.items()}
    os.environ.update({name: value for name, value in variables.items() if name in LOCALE_VARIABLES})
    if os.path.isdir(LOCALES_DIRECTORY):
        os.environ["LOCPATH"] = os.path.abspath(LOCALES_DIRECTORY)
    mark_missing_locales()


@contextlib.contextmanager
def _wait_for_descendants() -> Iterator[int]:
    """Yield a descriptor, and then wait until all processes that have inherited it have ended."""
    reader, writer = os.pipe()
    with open(reader, "rb") as pipe:
        try:
            yield writer
        finally:
            os.close(writer)
        pipe.read()


def _check_success(command: Command, code: int, errors: bytes, record: Record, outputs: Outputs) -> bytes:
    """Raise the exception of a command that has failed. Otherwise, warn if ``--accept-gaps`` drops a file."""
    programs = [name for miss, name in record.trace.misses if miss is Miss.PROGRAM]
    if code == _NOT_FOUND and programs:
        raise MissingProgram(f"{quote(os.fsdecode(programs[0]))}: not found")
    if cause := describe_exit(code):
        raise CommandFailed(cause, outputs.encode_failure(errors or outputs.read_log(), record.trace))
    # Programs keep their own things in hidden files.
    left = (path for path in sorted(record.created) if "/." not in path and os.path.isfile(path))
    problems = itertools.chain(outputs.list_problems(), (f"{quote(path)} would stay on its worker" for path in left))
    if (cause := next(problems, None)) is None:
        return b""
    if not command.accepts_gaps:
        raise CommandFailed(cause, outputs.encode_failure(errors, record.trace))
    record.trace.misses.append((Miss.UNCONDITIONAL, os.fsencode(cause)))
    return os.fsencode(f"warning: {cause}\n")
