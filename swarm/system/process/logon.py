"""Services of the current user on Windows, which start at logon.

A service of Windows itself needs an administrator. The user's ``Run`` key does not, but it only starts a program.
That program is this module, which restarts the service, keeps its log, and stops it with Ctrl-C.
"""

# ruff: noqa: E402

from __future__ import annotations

import sys

assert sys.platform == "win32"  # noqa: S101 -- mypy skips the rest on other platforms

import contextlib
import logging.handlers
import os
import subprocess
import threading
import time
import winreg
from collections.abc import Callable
from pathlib import Path
from typing import IO, Final

import attrs
import msgspec

from swarm.errors import ConfigurationError
from swarm.system.process import windows
from swarm.system.process.portable import lock_file
from swarm.system.process.services import POLL_INTERVAL_S, RESTART_DELAY_S, Service
from swarm.system.process.xdg import locate_default_data_home

RUN_KEY: Final = r"Software\Microsoft\Windows\CurrentVersion\Run"
#: Windows ignores a longer command in that key.
MAX_COMMAND_CHARS: Final = 260
#: The log is renamed at this size, and replaces the previous one.
MAX_LOG_BYTES: Final = 10_000_000


class Logon:
    """An entry in the user's ``Run`` key. See ``Supervisor``."""

    def __init__(self, name: str) -> None:
        self._entry = f"task-swarm.{name}"
        self.path = Path(locate_default_data_home(), "task-swarm", "services", f"{name}.json")
        self._log = self.path.with_suffix(".log")
        self._lock = self.path.with_suffix(".lock")
        self._stop_request = self.path.with_suffix(".stop")
        self.log_command = f'notepad "{self._log}"'
        # pythonw.exe opens no console window.
        arguments = [str(Path(sys.executable).with_name("pythonw.exe")), "-P", "-m", "swarm.process.logon", name]
        self._command = subprocess.list2cmdline(arguments)

    def check_available(self) -> None:
        if len(self._command) > MAX_COMMAND_CHARS:
            raise ConfigurationError(
                "the path of Python is too long for a program that starts at logon",
                hint="install the worker in a directory with a shorter path",
            )

    def render(self, service: Service) -> bytes:
        return msgspec.json.encode(attrs.asdict(service), enc_hook=os.fspath)

    def enable(self) -> None:
        with winreg.CreateKey(winreg.HKEY_CURRENT_USER, RUN_KEY) as key:
            winreg.SetValueEx(key, self._entry, 0, winreg.REG_SZ, self._command)
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
        subprocess.Popen(self._command, creationflags=subprocess.DETACHED_PROCESS, **streams)  # type: ignore[call-overload]

    def disable(self) -> None:
        with contextlib.suppress(FileNotFoundError), winreg.CreateKey(winreg.HKEY_CURRENT_USER, RUN_KEY) as key:
            winreg.DeleteValue(key, self._entry)
        deadline = time.monotonic() + self._load().stop_timeout_s + RESTART_DELAY_S
        with self._lock.open("a") as lock:
            while not lock_file(lock):
                if time.monotonic() > deadline:
                    raise ConfigurationError("the service did not stop", hint="end pythonw.exe in Task Manager")
                self._stop_request.touch()
                time.sleep(POLL_INTERVAL_S)

    def forget(self) -> None:
        self._lock.unlink(missing_ok=True)
        self._stop_request.unlink(missing_ok=True)

    def describe_start(self) -> str:
        return "It runs while you are logged in."

    def supervise(self) -> None:
        """Run the service until it succeeds, fails for good, or is stopped. Do nothing if it is already running."""
        with self._lock.open("a") as lock:
            if not lock_file(lock):
                return
            self._stop_request.unlink(missing_ok=True)
            service = self._load()
            log = logging.getLogger(self._entry)
            log.addHandler(
                logging.handlers.RotatingFileHandler(self._log, maxBytes=MAX_LOG_BYTES, backupCount=1, encoding="utf-8")
            )
            windows.enter_job()
            windows.accept_ctrl_c()
            while self._run_once(service, log) not in (0, *service.final_exit_codes):
                if _wait_until(self._stop_request.exists, RESTART_DELAY_S):
                    return

    def _run_once(self, service: Service, log: logging.Logger) -> int | None:
        """Return the exit code, or None if the program cannot start."""
        try:
            process = subprocess.Popen(
                service.command,
                cwd=service.directory,
                env={**os.environ, **service.environment, "PYTHONUNBUFFERED": "1"},
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                creationflags=subprocess.CREATE_NO_WINDOW,
            )
        except OSError as exc:
            log.error("error: cannot start the service in %s: %s", service.directory, exc.strerror)
            return None
        copier = threading.Thread(target=_copy_lines, args=(process.stdout, log), name="log", daemon=True)
        copier.start()
        _wait_until(lambda: process.poll() is not None or self._stop_request.exists(), float("inf"))
        if process.poll() is None and windows.send_ctrl_c(process.pid):
            _wait_until(lambda: process.poll() is not None, service.stop_timeout_s)
        process.kill()
        copier.join(POLL_INTERVAL_S)  # a descendant may still have the pipe
        return process.wait()

    def _load(self) -> Service:
        return msgspec.json.decode(self.path.read_bytes(), type=Service, dec_hook=lambda kind, text: kind(text))


def _copy_lines(output: IO[bytes], log: logging.Logger) -> None:
    with output:
        for line in output:
            log.error(line.decode(errors="replace").rstrip())


def _wait_until(is_done: Callable[[], bool], timeout_s: float) -> bool:
    deadline = time.monotonic() + timeout_s
    while not is_done():
        if time.monotonic() > deadline:
            return False
        time.sleep(POLL_INTERVAL_S)
    return True


if __name__ == "__main__":
    Logon(sys.argv[1]).supervise()
