"""The command that starts a host's shell, and the conversation with that shell before its agent starts.

The shell runs a loop that reads one request at a time. Programs read ahead from a pipe, so nothing is sent until the
previous request has been answered. Each read has a time limit, so the shell also ends if the network is lost.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import getopt
import os
import shlex
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from swarm.dropin.hosts.client import PROMPT_FILE, Installation
from swarm.dropin.hosts.link import PING_INTERVAL_S, Socket
from swarm.dropin.hosts.places import Place
from swarm.errors import SwarmError
from swarm.process.locks import is_held

__all__: list[str] = []

_READ_LIMIT_S: Final = 45
#: Unpacking on a network file system can be slow.
_REQUEST_LIMIT_S: Final = 600.0
#: The braces make the shell read all of this before it runs any, and never run a request that was cut off. Login
#: scripts may print anything, so each answer ends with a line that has the marker, the shell's name and a status.
_LOOP: Final = f"""{{
cache=${{XDG_CACHE_HOME:-$HOME/.cache}}/task-swarm/hosts
part=$cache/part-$marker
name=$(uname -n):$$
answer() {{ printf '\\n%s %s %s\\n' "$marker" "$name" "$1"; }}
trap 'rm -rf "$part" "$part.d"' EXIT
trap exit HUP PIPE TERM
exec 3>&2
answer 0
while request=$(timeout {_READ_LIMIT_S} head -n 1) && [ -n "$request" ]; do
    eval "$(printf %b "$request")" 2>&1
    answer $?
done
exit
}}
"""
#: A queued job reads no input, and sshd does not end a command whose client has gone. So on a login node, this filter
#: precedes the scheduler's command. Until the job has started, it expects a line now and then, and otherwise ends the
#: session's processes. ``read`` does not read ahead. The quoting is also valid in csh.
QUEUE_GUARD: Final = (
    rf"""sh -c 'while line=$(timeout {_READ_LIMIT_S} sh -c "IFS= read -r one && printf %s \"\$one\""); """
    r"""do [ "$line" = waiting ] || printf "%s\n" "$line"; """
    r"""case $line in *job-has-started*) exec cat;; esac; done; kill 0'"""
)
#: A transfer starts with pieces that fit the time limit at 10 kB/s. They grow while they take less than ``_PIECE_S``.
_FIRST_PIECE_BYTES: Final = 400_000
_MAX_PIECE_BYTES: Final = 16_000_000
_PIECE_S: Final = 1.5
_KEPT_LINES: Final = 50
_COMMAND_HINT: Final = "A value of --on with a space is a command. Separate hosts with commas."
_MAX_LINE_BYTES: Final = 1_000_000
#: The time that a command gets to exit after its input has closed, and then after SIGTERM.
_EXIT_S: Final = 3.0
_ASKPASS: Final = "from swarm.dropin.hosts.askpass import main; main()"
_SSH_OPTIONS: Final = "46AaCfGgKkMNnqsTtVvXxYyB:b:c:D:E:e:F:I:i:J:L:l:m:O:o:P:p:Q:R:S:W:w:"


class HostError(SwarmError):
    """A place cannot be used. Without a message, its command has ended, and has printed the reason itself."""


class Shell:
    """A place's command.

    Attributes:
        host: The name of the machine, once the shell has answered.
        errors: The last lines of the command's stderr.
    """

    def __init__(self, process: asyncio.subprocess.Process, *, has_guard: bool) -> None:
        self._has_guard: Final = has_guard
        assert process.stdin is not None and process.stdout is not None  # noqa: S101, PT018
        self.pipes: Final[Socket] = (process.stdout, process.stdin)
        self.host = ""
        self.errors: Final[collections.deque[str]] = collections.deque(maxlen=_KEPT_LINES)
        self._process: Final = process
        self._marker: Final = f"swarm-{os.urandom(8).hex()}"
        self._name = ""
        self._lock: Final = asyncio.Lock()
        self._error_reader: Final = asyncio.create_task(self._read_errors())

    @classmethod
    async def start(cls, command: Sequence[str], variables: Mapping[str, str]) -> Shell:
        pipe = asyncio.subprocess.PIPE
        try:
            process = await asyncio.create_subprocess_exec(
                *command, stdin=pipe, stdout=pipe, stderr=pipe, env=variables, limit=_MAX_LINE_BYTES
            )
        except OSError as exc:
            hint = None if command[0] == "ssh" else _COMMAND_HINT
            raise HostError(f"cannot run {command[0]}: {exc.strerror}", hint=hint) from None
        return cls(process, has_guard=QUEUE_GUARD in command)

    async def wait_for_start(self) -> None:
        """Wait for the shell, for as long as its prompts or its scheduler's queue take."""
        self.pipes[1].write(f"marker={self._marker}; {_LOOP}".encode())
        if not self._has_guard:
            await self._read_answer()
            return
        reassuring = asyncio.create_task(self._reassure_guard())
        try:
            await self._read_answer()
        finally:
            reassuring.cancel()
        await self.run(": job-has-started")

    async def run(self, script: str) -> tuple[int, str]:
        """Return a script's status and output. It must not read its input."""
        async with self._lock:
            return await self._exchange(script)

    async def keep_alive(self) -> None:
        """Keep the shell waiting until this is cancelled."""
        while True:
            await asyncio.sleep(PING_INTERVAL_S)
            await asyncio.shield(self._ping())  # its answer must be read

    async def send_file(self, path: Path) -> None:
        """Copy a file to ``$part``. After a failure, the shell must exit, or it would run the rest as requests."""
        size_bytes = _FIRST_PIECE_BYTES
        with path.open("rb") as file:
            while piece := file.read(size_bytes):
                started_at = time.monotonic()
                async with self._lock:
                    await self._exchange(f'answer 0; timeout {_READ_LIMIT_S} head -c {len(piece)} >>"$part" || exit')
                    self.pipes[1].write(piece)
                    await self._read_answer()
                factor = 2 if time.monotonic() - started_at < _PIECE_S else 0.5
                size_bytes = min(_MAX_PIECE_BYTES, max(_FIRST_PIECE_BYTES, int(size_bytes * factor)))

    async def hand_over(self, command: str) -> None:
        """Replace the shell with a program, and wait until that has printed the lines in ``SWARM_GREETING``."""
        await self.run(f'export SWARM_GREETING="$(answer 0)"; exec {command} 2>&3 3>&-')

    async def close(self) -> None:
        """End the command. One whose shell has not started would not notice that its input has closed."""
        self.pipes[1].close()
        steps = [self._process.terminate, self._process.kill]
        if self._name:
            steps.insert(0, lambda: None)
        for step in steps:
            with contextlib.suppress(ProcessLookupError, TimeoutError):
                step()
                await asyncio.wait_for(self._process.wait(), _EXIT_S)
                break
        self._error_reader.cancel()

    async def wait_for_errors(self) -> None:
        """Let a command that is ending finish its last messages."""
        await asyncio.wait([self._error_reader], timeout=_EXIT_S)

    async def _reassure_guard(self) -> None:
        while not self.pipes[1].is_closing():
            self.pipes[1].write(b"waiting\n")
            await asyncio.sleep(PING_INTERVAL_S)

    async def _ping(self) -> None:
        with contextlib.suppress(HostError):  # the next request fails too
            if not self._lock.locked():
                await self.run(":")

    async def _exchange(self, script: str) -> tuple[int, str]:
        request = f"{{ {script}\n}}".replace("\\", "\\\\").replace("\n", "\\n")
        self.pipes[1].write(os.fsencode(request) + b"\n")
        try:
            return await asyncio.wait_for(self._read_answer(), _REQUEST_LIMIT_S)
        except TimeoutError:
            raise HostError("its shell has stopped answering") from None

    async def _read_answer(self) -> tuple[int, str]:
        lines: collections.deque[str] = collections.deque(maxlen=_KEPT_LINES)
        while line := await _read_line(self.pipes[0]):
            words = line.split()
            if line.endswith("\r\n") and self._marker in line:
                raise HostError("the command has a terminal, which would garble data", hint="omit -t or --pty")
            if len(words) != 3 or words[0] != self._marker or not words[2].isdecimal():
                lines.append(line)
            elif self._name in ("", words[1]):
                self._name = words[1]
                self.host = self._name.rpartition(":")[0]
                return int(words[2]), "".join(lines).strip()
            else:
                hint = "let it start one, and give the place a count, as in: --on '4*srun -n1 -c8'"
                raise HostError("the command has started several shells", hint=hint)
        await self.wait_for_errors()
        if self._name or not self.errors:
            self.errors.extend(filter(None, map(str.strip, lines)))
        raise HostError("")

    async def _read_errors(self) -> None:
        assert self._process.stderr is not None  # noqa: S101
        while line := await _read_line(self._process.stderr):
            if line.strip():
                self.errors.append(line.strip())


async def _read_line(reader: asyncio.StreamReader) -> str:
    try:
        return (await reader.readline()).decode(errors="replace")
    except ValueError:  # it is too long, and has been dropped
        return "\n"
    except OSError:
        return ""


def build_command(place: Place) -> list[str]:
    program, *arguments = place.words
    if os.path.basename(program) != "ssh":
        return [os.path.expanduser(program), *arguments, "sh"]
    remote = _find_remote_command(arguments)
    if not (place.is_queued and remote):
        return [program, "-T", *arguments, "sh"]
    return [program, "-T", *arguments[: -len(remote)], QUEUE_GUARD, "|", "(", *remote, "sh", ";", "kill", "0", ")"]


def _find_remote_command(arguments: list[str]) -> list[str]:
    """Return the arguments of ``ssh`` that follow the destination and the options on both sides of it."""
    try:
        _, rest = getopt.getopt(arguments, _SSH_OPTIONS)
        return getopt.getopt(rest[1:], _SSH_OPTIONS)[1]
    except getopt.GetoptError:  # ssh reports it, unless it is a later version's option
        return []


class Prompts:
    """The prompts of ``ssh``, which go through ``askpass`` if there is a terminal.

    Attributes:
        variables: The environment of the places' commands.
    """

    def __init__(self, directory: Path, installation: Installation) -> None:
        self.variables: Final = dict(os.environ)
        self._lock_file: Final = directory / PROMPT_FILE
        if not _has_terminal() or os.environ.get("SSH_ASKPASS_REQUIRE"):  # the user may have chosen how to answer
            return
        self._lock_file.touch()
        program = directory / "askpass"  # the variable cannot have arguments
        command = shlex.join([*installation.build_command(_ASKPASS), str(self._lock_file)])
        program.write_bytes(os.fsencode(f'#!/bin/sh\nexec {command} "$@"\n'))
        program.chmod(0o700)
        if os.access(program, os.X_OK):
            self.variables.update(SSH_ASKPASS=str(program), SSH_ASKPASS_REQUIRE="force")

    def is_open(self) -> bool:
        """Return whether a prompt is waiting for its answer."""
        return is_held(self._lock_file)


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDWR))
    except OSError:
        return False
    return True
