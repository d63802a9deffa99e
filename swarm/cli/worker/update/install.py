"""An automatic update: the root's line, a trial of the new version, and the return to the old one if that fails.

The old version does all of this, so a broken version need not undo itself. Workers that share an installation take
turns.
"""

from __future__ import annotations

import contextlib
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO, Final

import attrs
import psutil

from swarm import __version__
from swarm.cli.worker.installation import SCRIPT_DIRECTORY, UNDO_FILE, remove_old_versions
from swarm.cli.worker.update.failures import Failure
from swarm.cli.worker.update.watch import Update, report_failure
from swarm.errors import SwarmError, UnreachableError
from swarm.installer.line import quote_for_powershell
from swarm.installer.selection import read_selection, restore_selection
from swarm.protocol.identity import is_locked
from swarm.protocol.signing import format_join_link
from swarm.system.files.atomic import write_private
from swarm.system.process.portable import HANGUP_SIGNAL, IS_WINDOWS, lock_file
from swarm.worker.upgrade_notice import fetch_script, is_upgrade

#: This is enough for Python and all packages at 300 kbit/s.
INSTALL_TIMEOUT_S: Final = 3600.0
#: A new version may import the modules of --tasks for this long, and must then have passed its trial.
TRIAL_LIMIT_S: Final = 600.0
#: An installation can fail for a temporary reason, such as an outage of PyPI.
INSTALL_RETRY_S: Final = 3600.0
#: A version that cannot join is probably broken, but the root may also have been overloaded.
TRIAL_RETRY_S: Final = 24 * 3600.0
_LOCK_FILE: Final = "update.lock"
_LOCK_INTERVAL_S: Final = 0.5
_STOP_TIMEOUT_S: Final = 5.0
_MAX_CAUSE_CHARS: Final = 400


class _StepFailed(Exception):
    """A command of the update has failed. The argument is the cause."""


@attrs.define(kw_only=True)
class Updater:
    """The updates of one worker.

    Attributes:
        home: The installer's directory.
        arguments: The worker's options, without a link and without secrets.
        environment: The worker's environment at its start, with its secrets.
        ca_file: The certificates to trust for the root.
    """

    home: Path
    arguments: Sequence[str]
    environment: Mapping[str, str]
    ca_file: Path | None
    say: Callable[[str], None]
    #: The selection of the version that this process runs.
    _selection: str = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._selection = read_selection(self.home)

    def build_command(self, link: str) -> list[str]:
        """Return the command that starts the worker in the selected version."""
        return [sys.executable, "-P", "-m", "swarm.cli.worker.installed", link, *self.arguments]

    def is_replaced(self) -> bool:
        try:
            return read_selection(self.home) != self._selection
        except OSError:  # Windows denies access during a replacement
            return False

    def recover(self) -> bool:
        """Wait for another worker's update, or undo one that was killed. Return whether the worker must restart."""
        if (self.home / UNDO_FILE).exists():
            with self._lock():
                self._undo_interrupted_update()
        return self.is_replaced()

    def remove_old_versions(self) -> None:
        with contextlib.suppress(OSError), (self.home / _LOCK_FILE).open("a") as lock:
            if lock_file(lock) and not self.is_replaced() and not (self.home / UNDO_FILE).exists():
                remove_old_versions(self.home)

    def apply(self, update: Update) -> bool:
        """Select the new version if it can join, or else this one. Return False if the worker was told to stop."""
        try:
            with _interrupt_on_termination():
                failure = self._attempt(update)
                if failure is not None and not report_failure(update.directory, failure):
                    time.sleep(INSTALL_RETRY_S)  # after the restart, nothing would delay the next attempt
        except KeyboardInterrupt:
            self.say("The update was interrupted. It will be repeated after the next start.")
            return False
        return True

    def _attempt(self, update: Update) -> Failure | None:
        try:
            with self._lock() as lock:
                self._undo_interrupted_update()
                write_private(self.home / UNDO_FILE, self._selection.encode())
                try:
                    failure = self._install(update, lock) or self._run_trial(update, lock)
                except BaseException:
                    self._undo_interrupted_update()
                    raise
                if failure is not None:
                    restore_selection(self.home, self._selection)
                (self.home / UNDO_FILE).unlink(missing_ok=True)
        except OSError as exc:
            reason = f"cannot write to {self.home}: {exc.strerror}"
            return _describe_failure(update, reason, INSTALL_RETRY_S, "in an hour")
        return failure

    @contextlib.contextmanager
    def _lock(self) -> Iterator[IO[str]]:
        with (self.home / _LOCK_FILE).open("a") as lock:
            if not lock_file(lock):
                self.say("Waiting for another update of this installation…")
                while not lock_file(lock):
                    time.sleep(_LOCK_INTERVAL_S)
            yield lock

    def _undo_interrupted_update(self) -> None:
        path = self.home / UNDO_FILE
        if path.exists():
            restore_selection(self.home, path.read_text())
            shutil.rmtree(self.home / SCRIPT_DIRECTORY, ignore_errors=True)
            path.unlink()

    def _install(self, update: Update, lock: IO[str]) -> Failure | None:
        """Run the line, unless another worker has installed that version or a later one."""
        version = update.script.version
        try:
            if is_upgrade(version, self._read_installed_version(lock)):
                self.say(f"Installing version {version}…")
                _run(*self._build_line_command(update), lock, timeout_s=INSTALL_TIMEOUT_S)
                if (installed := self._read_installed_version(lock)) != version:
                    raise _StepFailed(f"the installation still has version {installed}")
        except _StepFailed as exc:
            return self._judge(update, f"version {version} was not installed: {exc}", INSTALL_RETRY_S, "in an hour")
        return None

    def _run_trial(self, update: Update, lock: IO[str]) -> Failure | None:
        version = update.script.version
        command = [*self.build_command(format_join_link(update.link)), "--trial=on"]
        try:
            _run(command, self.environment, lock, timeout_s=TRIAL_LIMIT_S)
        except _StepFailed as exc:
            return self._judge(update, f"version {version} could not join: {exc}", TRIAL_RETRY_S, "in a day")
        self.say(f"Updated from version {__version__} to {version}. Restarting with the same options.")
        return None

    def _judge(self, update: Update, reason: str, delay_s: float, when: str) -> Failure:
        """Describe a failure. The version is not blamed if the root is down, or the owner has started the worker."""
        try:
            fetch_script(update.link, self.ca_file)
        except UnreachableError:
            return Failure(reason="the root stopped responding", todo="the worker tries again once the root is back")
        except SwarmError:
            pass  # the next check reports it
        if is_locked(update.directory):
            return Failure(reason="another process has started this worker", todo="pass --auto-update to that process")
        return _describe_failure(update, reason, delay_s, when)

    def _read_installed_version(self, lock: IO[str]) -> str:
        command = [sys.executable, "-I", "-c", "import swarm; print(swarm.__version__)"]
        return _run(command, self.environment, lock, timeout_s=TRIAL_LIMIT_S).strip()

    def _build_line_command(self, update: Update) -> tuple[list[str], dict[str, str]]:
        """Return the command and the environment that run the line. With ``--version``, it starts no worker."""
        arguments = [*self.arguments, "--version"]
        data_home = str(self.home.parents[1])
        if not IS_WINDOWS:
            command = [*shlex.split(update.script.line), *arguments]
            return command, {**self.environment, "XDG_DATA_HOME": data_home}
        line = " ".join([update.script.line, *map(quote_for_powershell, arguments)])
        # Windows PowerShell cannot load its commands from the module path of PowerShell 7.
        environment = {name: value for name, value in self.environment.items() if name.upper() != "PSMODULEPATH"}
        command = ["powershell.exe", "-NoProfile", "-NonInteractive", "-Command", "Invoke-Expression $env:UPDATE_LINE"]
        return command, environment | {"LOCALAPPDATA": data_home, "UPDATE_LINE": line}


def _describe_failure(update: Update, reason: str, delay_s: float, when: str) -> Failure:
    todo = f"the worker tries again {when}, or when the root has another version"
    return Failure(reason=reason, todo=todo, script=update.script.sha256, retry_at=time.time() + delay_s)


def _run(command: Sequence[str], environment: Mapping[str, str], lock: IO[str], *, timeout_s: float) -> str:
    """Run a command, and return its output. It shares the lock, because it can outlive a worker that is killed."""
    with tempfile.TemporaryFile() as output:
        try:
            process = subprocess.Popen(
                command,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                pass_fds=() if IS_WINDOWS else (lock.fileno(),),
            )
        except OSError as exc:
            raise _StepFailed(f"cannot run {command[0]}: {exc.strerror}") from None
        try:
            code = process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            raise _StepFailed(f"it took more than {timeout_s / 60:g} minutes") from None
        finally:
            if process.poll() is None:
                _stop_tree(process.pid)
        output.seek(0)
        text = output.read().decode(errors="replace")
    if code:
        raise _StepFailed(_find_cause(text) or f"it exited with code {code}")
    return text


def _stop_tree(pid: int) -> None:
    with contextlib.suppress(psutil.NoSuchProcess):
        processes = [psutil.Process(pid), *psutil.Process(pid).children(recursive=True)]
        for stop in (psutil.Process.terminate, psutil.Process.kill):
            for process in processes:
                with contextlib.suppress(psutil.NoSuchProcess):
                    stop(process)
            _, processes = psutil.wait_procs(processes, _STOP_TIMEOUT_S)


def _find_cause(output: str) -> str:
    """Return the end of the output: an error with its details, or else the last line, such as an exception."""
    _, label, error = f"\n{output}".rpartition("\nerror: ")
    cause = error if label else output.strip().rpartition("\n")[2]
    return "; ".join(line.strip() for line in cause.strip().splitlines())[:_MAX_CAUSE_CHARS]


@contextlib.contextmanager
def _interrupt_on_termination() -> Iterator[None]:
    """Treat a request to stop like Ctrl-C, so that the update is undone."""
    numbers = [number for number in (signal.SIGTERM, HANGUP_SIGNAL) if signal.getsignal(number) is signal.SIG_DFL]
    for number in numbers:
        signal.signal(number, signal.default_int_handler)
    try:
        yield
    finally:
        for number in numbers:
            signal.signal(number, signal.SIG_DFL)
