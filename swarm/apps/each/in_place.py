"""The commands that run in the working directory itself, as under GNU parallel."""

from __future__ import annotations

import contextlib
import os
import queue
import select
import subprocess
import threading
import time
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import IO, Final, NamedTuple

import attrs
import psutil

from swarm.apps.each.formats import SHELL, Command, Content, Trace, compute_digest, describe_exit, stamp_path
from swarm.apps.each.journal import ANY_STAMP, Journal, Success, explain_full_cache
from swarm.apps.each.templates import VARIABLES, Template, expand, find_shell, match_pattern
from swarm.apps.functions.privacy.variables import is_login_variable, is_terminal_variable
from swarm.content.environment import CHECKPOINT_VARIABLE
from swarm.content.serialization.files import File
from swarm.system.process.retention import delete_tree

#: A larger output waits in a file.
_MAX_INLINE_BYTES: Final = 64_000
_INTERVAL_S: Final = 0.05
#: A command gets this long to clean up after SIGTERM.
_GRACE_S: Final = 1.0


@attrs.frozen(kw_only=True)
class Limits:
    """How commands run.

    Attributes:
        slots: The variables of each of the commands that run at once.
        resumes: A command gets the checkpoint that an interrupted run has left.
    """

    slots: Sequence[Mapping[str, str]]
    timeout_s: float
    attempts: int
    has_checkpoint: bool
    resumes: bool


class _Ending(NamedTuple):
    failure: str | None
    success: Success


def list_settings() -> list[tuple[str, str]]:
    """Return the variables on which a command on this machine may depend. A new terminal has the same ones."""
    return sorted(one for one in os.environ.items() if not (is_login_variable(one[0]) or is_terminal_variable(one[0])))


class Runner:
    """The planner and the runner of one line's commands."""

    def __init__(self, template: Template, journal: Journal, limits: Limits) -> None:
        self._template: Final = template
        self._journal: Final = journal
        self._limits: Final = limits
        self._version: Final = compute_digest(list_settings())
        self._shell: Final = find_shell()
        self._free: Final[queue.SimpleQueue[dict[bytes, bytes]]] = queue.SimpleQueue()
        for variables in limits.slots:
            self._free.put({**os.environb, **{name.encode(): value.encode() for name, value in variables.items()}})
        self._is_stopping: Final = threading.Event()

    def build_command(self, argument: str, number: int) -> Command:
        values = self._template.list_values(argument, number)
        return Command(
            number=number,
            argument=os.fsencode(argument),
            slot=self._template.name_slot(argument, number, is_repeated=self._journal.has_argument(argument)),
            version=self._version,
            script=os.fsencode(self._template.build_script(values, is_path=os.path.lexists(argument))),
            variables={VARIABLES[name].encode(): os.fsencode(value) for name, value in values.items()},
            shell=SHELL,
        )

    def run(self, commands: Iterable[Command]) -> Generator[None]:
        """Run commands, and yield whenever the journal has another one. If this is interrupted, they are stopped."""
        running: dict[Future[_Ending], Command] = {}
        finished: queue.SimpleQueue[Future[_Ending]] = queue.SimpleQueue()
        pool = ThreadPoolExecutor(len(self._limits.slots))
        try:
            for command in commands:
                running[future := pool.submit(self._run_attempts, command)] = command
                future.add_done_callback(finished.put)
                if len(running) >= 2 * len(self._limits.slots):
                    self._record(running, finished.get())
                    yield
            while running:
                self._record(running, finished.get())
                yield
        finally:
            self._is_stopping.set()
            pool.shutdown(cancel_futures=True)
            for future in list(running):
                if not (future.cancelled() or future.exception()):
                    self._record(running, future)

    def _record(self, running: dict[Future[_Ending], Command], future: Future[_Ending]) -> None:
        command = running[future]
        failure, success = future.result()
        if failure is None:
            self._journal.record_success(command, success, {})
        else:
            self._journal.record_end(command, failure, success.errors, success.output)
        del running[future]

    def _run_attempts(self, command: Command) -> _Ending:
        argument = os.fsdecode(command.argument)
        input_stamp = os.path.isfile(argument) and stamp_path(argument)
        checkpoint = self._journal.home / f"{compute_digest([command.slot, command.version, input_stamp])}.checkpoint"
        own = self._free.get()
        try:
            variables = own | command.variables
            if self._limits.has_checkpoint:
                if not self._limits.resumes:
                    delete_tree(checkpoint)
                checkpoint.mkdir(exist_ok=True)
                variables[CHECKPOINT_VARIABLE.encode()] = bytes(checkpoint)
            before = self._stamp_named(command)
            for _ in range(self._limits.attempts):
                failure, output, errors = self._run_once(command, variables)
                if failure is None or self._is_stopping.is_set():
                    break
        finally:
            self._free.put(own)
        if self._limits.has_checkpoint and not (failure and self._is_stopping.is_set()):
            delete_tree(checkpoint)
        # Other commands may change a file that this one has changed, as with >> log.
        stamps = {
            os.fsencode(path): stamp if stamp == before.get(path) else ANY_STAMP
            for path, stamp in self._stamp_named(command).items()
        }
        stamps[command.argument] = stamp_path(argument)
        return _Ending(failure, Success("", output, errors, Trace(stamps=stamps, is_volatile=True)))

    def _stamp_named(self, command: Command) -> dict[str, str]:
        """Return the stamps of the files that a command names. If one changes, a repeated run does not skip it."""
        template = self._template
        values = template.list_values(os.fsdecode(command.argument), command.number)
        words = (*template.programs, *template.arguments, *template.targets)
        paths = {expand(os.path.expanduser(word), values) for word in words}
        paths.update(path for pattern in template.patterns for path in match_pattern(pattern, values))
        return {path: stamp_path(path) for path in paths if os.path.isfile(path)}

    def _run_once(self, command: Command, variables: Mapping[bytes, bytes]) -> tuple[str | None, Content, Content]:
        """Return the cause of a command's failure, its standard output and its error output."""
        if self._is_stopping.is_set():
            return "cancelled", b"", b""
        deadline = time.monotonic() + self._limits.timeout_s
        spools = [_Spool(self._journal.scratch / f"{command.number}.{suffix}") for suffix in ("out", "err")]
        with subprocess.Popen(
            command.list_arguments(),
            executable=self._shell,
            bufsize=0,
            env=variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
        ) as process:
            has_ended = False
            try:
                for _ in _follow(process, *spools):
                    if self._is_stopping.is_set() or time.monotonic() > deadline:
                        break
                else:
                    has_ended = True
            finally:
                if not has_ended:
                    _stop_session(process.pid)
        output, errors = (spool.finish() for spool in spools)
        if not has_ended:
            return "cancelled" if self._is_stopping.is_set() else "it exceeded --timeout", output, errors
        return describe_exit(process.returncode), output, errors


class _Spool:
    """What a command prints. It goes through a pipe, because a program may ignore that a file's disk is full."""

    def __init__(self, path: Path) -> None:
        self._path: Final = path
        self._file: IO[bytes] | None = None
        self._data: Final = bytearray()

    def add(self, data: bytes) -> None:
        self._data.extend(data)
        if self._file is not None or len(self._data) > _MAX_INLINE_BYTES:
            with explain_full_cache():
                self._file = self._file or self._path.open("wb")
                self._file.write(self._data)
                self._file.flush()
            self._data.clear()

    def finish(self) -> Content:
        if self._file is None:
            return bytes(self._data)
        self._file.close()
        return File(self._path)


def _follow(process: subprocess.Popen[bytes], output: _Spool, errors: _Spool) -> Iterator[None]:
    """Read until all of a command's processes have ended, and yield at short intervals."""
    assert process.stdout and process.stderr  # noqa: S101, PT018 -- both are pipes
    spools = {process.stdout.fileno(): output, process.stderr.fileno(): errors}
    poller = select.poll()
    for descriptor in spools:
        poller.register(descriptor, select.POLLIN)
    while spools:
        for descriptor, _ in poller.poll(1000 * _INTERVAL_S):
            spools[descriptor].add(data := os.read(descriptor, _MAX_INLINE_BYTES))
            if not data:
                poller.unregister(descriptor)
                del spools[descriptor]
        yield
    pause_s = 0.0
    while process.poll() is None or _has_members(process.pid):
        time.sleep(pause_s)
        pause_s = min(_INTERVAL_S, 2 * pause_s + 0.0001)
        yield


def _has_members(group: int) -> bool:
    """Return whether a process group has processes that run. A daemon leaves its group, so nothing waits for it."""
    try:
        os.killpg(group, 0)
    except OSError:
        return False
    for process in psutil.process_iter():  # in a container, nothing may reap the ones that have ended
        with contextlib.suppress(OSError, psutil.Error):
            if os.getpgid(process.pid) == group and process.status() != psutil.STATUS_ZOMBIE:
                return True
    return False


def _stop_session(session: int) -> None:
    """End all of a command's processes. Some, such as ``timeout``, have a group of their own."""
    members = []
    for process in psutil.process_iter():
        with contextlib.suppress(OSError, psutil.Error):
            if os.getsid(process.pid) == session:
                process.terminate()
                members.append(process)
    for process in psutil.wait_procs(members, _GRACE_S)[1]:
        with contextlib.suppress(psutil.Error):
            process.kill()
