"""The conversation with a host's shell before its agent starts.

The shell runs a loop that reads one request at a time. Programs read ahead from a pipe, so nothing is sent until the
previous request has been answered. Each read has a time limit, so the shell also ends if the network is lost.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import hashlib
import os
import re
import shlex
import signal
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

import psutil

from swarm.apps.programs.hosts.askpass import MARKER_VARIABLE, is_in_foreground
from swarm.apps.programs.hosts.client import PROMPT_FILE, Installation
from swarm.apps.programs.hosts.commands import LOGGED_IN, READ_LIMIT_S, Command
from swarm.apps.programs.hosts.link import PING_INTERVAL_S, LinkLost, Socket
from swarm.apps.programs.hosts.places import Place
from swarm.apps.programs.hosts.uplink import Upload
from swarm.errors import SwarmError
from swarm.system.process.locks import is_held

#: Unpacking on a network file system can be slow.
_REQUEST_LIMIT_S: Final = 600.0
#: The braces make the shell read all of this before it runs any, and never run a request that was cut off. Login
#: scripts may print anything, so each answer ends with a line that has the marker, the shell's name and a status.
_LOOP: Final = f"""{{
part=
name=$(uname -n):$$
answer() {{ printf '\\n%s %s %s\\n' "$marker" "$name" "$1"; }}
trap '[ -z "$part" ] || rm -rf "$part" "$part.d"' EXIT
trap exit HUP PIPE TERM
exec 3>&2
answer 0
while request=$(timeout {READ_LIMIT_S} head -n 1) && [ -n "$request" ]; do
    eval "$(printf %b "$request")" 2>&1
    answer $?
done
exit
}}
"""
#: The shell must not run the rest of a piece as requests, so it reads it all even if it cannot write. Another program
#: may be sending the same file, so a piece is written at its offset instead of being appended.
_RECEIVE: Final = """answer 0
timeout {limit_s} sh -c 'trap "" XFSZ; head -c {size_bytes} |
{{ dd of="$0" bs=64k seek={offset} oflag=seek_bytes conv=notrunc status=none || ! cat >/dev/null; }}' "$upload"
case $? in 0) ;; 1) false;; *) exit;; esac"""
_DESCRIBE_UPLOAD: Final = """size=$(wc -c <"$upload") && echo $size $(head -c $size "$upload" | sha256sum)"""
#: A transfer starts with pieces that fit the time limit at 10 kB/s. They grow while they take less than ``_PIECE_S``.
_FIRST_PIECE_BYTES: Final = 400_000
_MAX_PIECE_BYTES: Final = 16_000_000
_PIECE_S: Final = 1.5
_KEPT_LINES: Final = 50
_COMMAND_HINT: Final = "A value of --on with a space is a command. Separate hosts with commas."
_MAX_LINE_BYTES: Final = 1_000_000
#: The time that a command gets to exit after its input has closed, and then after SIGTERM.
_EXIT_S: Final = 3.0
_ASKPASS: Final = "from swarm.apps.programs.hosts.askpass import main; main()"


class HostError(SwarmError):
    """A place cannot be used. Without a message, its command has ended, and has printed the reason itself."""


class Shell:
    """A place's command.

    Attributes:
        host: The name of the machine, once the shell has answered.
        errors: The last lines of the command's stderr.
    """

    def __init__(self, process: asyncio.subprocess.Process, command: Command) -> None:
        self._command: Final = command
        assert process.stdin is not None and process.stdout is not None  # noqa: S101, PT018
        self.pipes: Final[Socket] = (process.stdout, process.stdin)
        self.host = ""
        self.errors: Final[collections.deque[str]] = collections.deque(maxlen=_KEPT_LINES)
        self._process: Final = process
        self._marker: Final = f"swarm-{os.urandom(8).hex()}"
        self._name = ""
        self._has_guard_started = False
        self._lock: Final = asyncio.Lock()
        self._error_reader: Final = asyncio.create_task(self._read_errors())

    @classmethod
    async def start(cls, command: Command, variables: Mapping[str, str], group: int | None = None) -> Shell:
        """Start a command in a process group, which by default is the hub's."""
        pipe = asyncio.subprocess.PIPE
        try:
            process = await asyncio.create_subprocess_exec(
                *command.words,
                process_group=group,
                stdin=pipe,
                stdout=pipe,
                stderr=pipe,
                env=variables,
                limit=_MAX_LINE_BYTES,
            )
        except OSError as exc:
            hint = None if command.words[0] == "ssh" else _COMMAND_HINT
            raise HostError(f"cannot run {command.words[0]}: {exc.strerror}", hint=hint) from None
        return cls(process, command)

    @property
    def has_logged_in(self) -> bool:
        return bool(self._name) or self._has_guard_started or self._command.implies_login(self._process.returncode)

    async def wait_for_start(self, on_login: Callable[[], None] = lambda: None) -> None:
        """Wait for the shell, for as long as its prompts or its scheduler's queue take."""
        self.pipes[1].write(f"marker={self._marker}; {_LOOP}".encode())
        if not self._command.has_guard:
            await self._read_answer()
            return
        reassuring = asyncio.create_task(self._reassure_guard())
        try:
            await self._read_answer(on_login)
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

    async def count_received(self, path: Path) -> int:
        """Return how many of a file's first bytes are in ``$upload``, or 0 if those are damaged."""
        _, output = await self.run(_DESCRIBE_UPLOAD)
        found = re.match(r"(\d+) (\w+)", output)
        if found and found[2] == await asyncio.to_thread(hash_file, path, int(found[1])):
            return int(found[1])
        return 0

    async def send_file(self, path: Path, upload: Upload, offset: int = 0) -> tuple[int, str]:
        """Copy a file to ``$upload`` from an offset on, and return the status and the output."""
        size_bytes = _FIRST_PIECE_BYTES
        with path.open("rb") as file:
            file.seek(offset)
            while piece := file.read(size_bytes):
                async with upload.take_turn(len(piece)), self._lock:
                    started_at = time.monotonic()
                    await self._exchange(_RECEIVE.format(size_bytes=len(piece), offset=offset, limit_s=READ_LIMIT_S))
                    status, output = await self._send(piece, 2 * READ_LIMIT_S)
                offset += len(piece)
                if status:
                    return status, output
                factor = 2 if time.monotonic() - started_at < _PIECE_S else 0.5
                size_bytes = min(_MAX_PIECE_BYTES, max(_FIRST_PIECE_BYTES, int(size_bytes * factor)))
        return 0, ""

    async def hand_over(self, command: str) -> None:
        """Replace the shell with a program, and wait until that has printed the lines in ``SWARM_GREETING``."""
        await self.run(f'export SWARM_GREETING="$(answer 0)"; exec {command} 2>&3 3>&-')

    async def close(self) -> None:
        """End the command. One whose shell has not started would not notice that its input has closed."""
        self.pipes[1].close()
        if self._name or self._command.has_guard:
            with contextlib.suppress(TimeoutError, RuntimeError):  # a ping may still be reading
                await asyncio.wait_for(self.pipes[0].read(), _EXIT_S)
        if self._command.destination and self.pipes[0].at_eof():
            return  # ssh exits by itself. With ControlMaster, it may still carry other workers' sessions.
        processes = []
        with contextlib.suppress(psutil.Error):
            if self._process.returncode is None:
                processes.append(psutil.Process(self._process.pid))
                if self._command.destination:  # the connection to a jump host would remain while the network is down
                    processes += processes[0].children(recursive=True)
        for number in (signal.SIGTERM, signal.SIGKILL):
            for process in processes:
                with contextlib.suppress(psutil.Error):
                    process.send_signal(number)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._process.wait(), _EXIT_S)
        self._error_reader.cancel()

    async def release(self) -> None:
        """Follow ``close`` if the event loop is about to end. An open pipe would then print a traceback."""
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._process.wait(), _EXIT_S)
        self._process._transport.close()  # type: ignore[attr-defined]  # ControlPersist may hold its stderr

    async def wait_for_errors(self) -> None:
        """Let a command that is ending finish its last messages."""
        await asyncio.wait([self._error_reader], timeout=_EXIT_S)

    async def _reassure_guard(self) -> None:
        while not self.pipes[1].is_closing():
            self.pipes[1].write(b"waiting\n")
            await asyncio.sleep(PING_INTERVAL_S)

    async def _ping(self) -> None:
        with contextlib.suppress(HostError, LinkLost):  # the next request fails too
            if not self._lock.locked():
                await self.run(":")

    async def _exchange(self, script: str) -> tuple[int, str]:
        request = f"{{ {script}\n}}".replace("\\", "\\\\").replace("\n", "\\n")
        return await self._send(os.fsencode(request) + b"\n", _REQUEST_LIMIT_S)

    async def _send(self, data: bytes, limit_s: float) -> tuple[int, str]:
        self.pipes[1].write(data)
        try:
            async with asyncio.timeout(limit_s):
                return await self._read_answer()
        except TimeoutError:
            raise LinkLost("its shell has stopped answering") from None

    async def _read_answer(self, on_login: Callable[[], None] = lambda: None) -> tuple[int, str]:
        lines: collections.deque[str] = collections.deque(maxlen=_KEPT_LINES)
        while line := await _read_line(self.pipes[0]):
            words = line.split()
            if line.endswith("\r\n") and self._marker in line:
                raise HostError("the command has a terminal, which would garble data", hint="omit -t or --pty")
            if LOGGED_IN in line:
                self._has_guard_started = True
                on_login()
            elif len(words) != 3 or words[0] != self._marker or not words[2].isdecimal():
                lines.append(line)
            elif self._name in ("", words[1]):
                self._name = words[1]
                self.host = self._name.rpartition(":")[0]
                return int(words[2]), "".join(lines).strip()
            else:
                hint = "let it start one, and give the place a count, as in: --on '4*srun -n1 -c8'"
                raise HostError("the command has started several shells", hint=hint)
        await self.wait_for_errors()
        if not self.has_logged_in:  # the exit status may yet show that it has
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._process.wait(), _EXIT_S)
        if self._name or not self.errors:
            self.errors.extend(filter(None, map(str.strip, lines)))
        raise HostError("")

    async def _read_errors(self) -> None:
        assert self._process.stderr is not None  # noqa: S101
        while line := await _read_line(self._process.stderr):
            if line.strip():
                self.errors.append(line.strip())


def hash_file(path: Path, size_bytes: int | None = None) -> str:
    """Return the SHA-256 of a file, or of its first bytes."""
    return hashlib.sha256(path.read_bytes()[:size_bytes]).hexdigest()


async def _read_line(reader: asyncio.StreamReader) -> str:
    try:
        return (await reader.readline()).decode(errors="replace")
    except ValueError:  # it is too long, and has been dropped
        return "\n"
    except OSError:
        return ""


class Prompts:
    """The prompts of ``ssh``, which go through ``askpass``. ``group`` is the program's process group."""

    def __init__(self, directory: Path, installation: Installation, group: int) -> None:
        self._group: Final = group
        self._variables: Final = dict(os.environ)
        self._directory: Final = directory
        self._has_askpass = False
        self._lock_file: Final = directory / PROMPT_FILE
        has_display = "DISPLAY" in os.environ or "WAYLAND_DISPLAY" in os.environ
        has_dialog = has_display and not _has_terminal()
        if has_dialog or os.environ.get("SSH_ASKPASS_REQUIRE"):  # the user may have chosen how to answer
            return
        self._lock_file.touch()
        program = directory / "askpass"  # the variable cannot have arguments
        command = shlex.join([*installation.build_command(_ASKPASS), str(self._lock_file)])
        program.write_bytes(os.fsencode(f'#!/bin/sh\nexec {command} "$@"\n'))
        program.chmod(0o700)
        if os.access(program, os.X_OK):
            self._has_askpass = True
            self._variables.update(SSH_ASKPASS=str(program), SSH_ASKPASS_REQUIRE="force")

    def build_variables(self, label: str) -> dict[str, str]:
        """Return the environment of the command that starts the worker with a label."""
        return {**self._variables, MARKER_VARIABLE: str(self._directory / label)}

    def has_sent_password(self, command: Command, label: str) -> bool | None:
        """Return whether that command was given a password, or None if another program answers its prompts."""
        if (self._directory / label).exists():
            return True
        if not self._has_askpass or any("SSH_ASKPASS" in word for word in command.words):
            return None
        return False

    def choose_group(self, place: Place) -> int | None:
        """Return the program's process group if a place's command should join it, so that it can prompt."""
        if place.is_queued_here:
            return None  # srun handles the terminal's signals even if they are ignored and blocked
        return self._group if is_in_foreground(self._group) else None

    def is_open(self) -> bool:
        """Return whether a prompt is waiting for its answer."""
        return is_held(self._lock_file)


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDWR))
    except OSError:
        return False
    return True
