"""Services of the current user, under systemd or launchd. ``logon`` has those of Windows."""

from __future__ import annotations

import getpass
import os
import plistlib
import subprocess
import time
import unicodedata
from collections.abc import Mapping
from pathlib import Path
from typing import Final, Protocol

import attrs

from swarm.errors import ConfigurationError
from swarm.system.text import shell

RESTART_DELAY_S: Final = 10
POLL_INTERVAL_S: Final = 0.2
#: Where systemd divides the CPU among services and applications, the others have a weight of 100.
CPU_WEIGHT: Final = 10


@attrs.frozen(kw_only=True)
class Service:
    """A program that runs in the background, and is restarted if it fails.

    Attributes:
        command: Its arguments, starting with an absolute path. It must report readiness with ``sd_notify``.
        final_exit_codes: The failures that a restart cannot fix. launchd restarts the program regardless.
        host: The only host that may start it, if others can read its file. launchd ignores this.

    Raises:
        ConfigurationError: A value has characters that a service's file cannot hold.
    """

    description: str
    command: tuple[str, ...]
    directory: Path
    environment: Mapping[str, str]
    stop_timeout_s: int
    final_exit_codes: tuple[int, ...]
    host: str | None = None

    def __attrs_post_init__(self) -> None:
        texts = {repr(word): word for word in self.command}
        texts["the working directory"] = str(self.directory)
        texts |= {f"the variable {name!r}": name + value for name, value in self.environment.items()}
        for name, text in texts.items():
            if any(unicodedata.category(character) in ("Cc", "Cs") for character in text):
                raise ConfigurationError(
                    f"{name} has a control character or is not valid UTF-8", hint="no service was installed"
                )


class Supervisor(Protocol):
    """The system's service manager, for one service. Its commands raise ``ConfigurationError`` if they fail.

    Attributes:
        path: The service's file.
        log_command: A command that shows the service's output.
    """

    path: Path
    log_command: str

    def check_available(self) -> None: ...

    def render(self, service: Service) -> bytes:
        """Return the content of the service's file."""

    def enable(self) -> None:
        """Start the service from its file, now and at each login."""

    def disable(self) -> None:
        """Stop the service, and wait until it has exited."""

    def forget(self) -> None:
        """Drop what is left of a service whose file has been removed."""

    def describe_start(self) -> str:
        """Say when the service runs."""


class Systemd:
    """A user unit of systemd."""

    def __init__(self, name: str, environment: Mapping[str, str]) -> None:
        self._unit = f"{name}.service"
        config = Path(environment.get("XDG_CONFIG_HOME", ""))
        if not config.is_absolute():  # the XDG specification says to ignore relative paths
            config = Path.home() / ".config"
        self.path = config / "systemd" / "user" / self._unit
        self.log_command = f"journalctl --user-unit {name}"

    def check_available(self) -> None:
        hint = "this needs systemd, and a login as this user: on the console or by SSH, not with su or sudo"
        _run("systemctl", "--user", "show", "--property=Version", hint=hint)

    def render(self, service: Service) -> bytes:
        lines = [
            "[Unit]",
            f"Description={_escape_specifiers(service.description)}",
            *([f"ConditionHost={_escape_specifiers(service.host)}"] if service.host else []),
            "",
            "[Service]",
            "Type=notify",
            "# The colon turns off the expansion of variables.",
            f"ExecStart=:{' '.join(map(_quote, service.command))}",
            # This setting has no quoting. The final slash protects a trailing space or backslash.
            f"WorkingDirectory={_escape_specifiers(str(service.directory)).rstrip('/')}/",
            *(f"Environment={_quote(f'{name}={value}')}" for name, value in service.environment.items()),
            "Restart=on-failure",
            f"RestartSec={RESTART_DELAY_S}",
            f"RestartPreventExitStatus={' '.join(map(str, service.final_exit_codes))}",
            "# A module can take any time to import, for example if it downloads a model.",
            "TimeoutStartSec=infinity",
            f"TimeoutStopSec={service.stop_timeout_s}",
            "# The program stops its child processes itself, and replaces one that runs out of memory.",
            "KillMode=mixed",
            "OOMPolicy=continue",
            f"CPUWeight={CPU_WEIGHT}",
            "",
            "[Install]",
            "WantedBy=default.target",
        ]
        return "".join(f"{line}\n" for line in lines).encode()

    def enable(self) -> None:
        _run("systemctl", "--user", "enable", self._unit)
        _run("systemctl", "--user", "start", self._unit, hint=f"for the cause, run: {self.log_command}")

    def disable(self) -> None:
        _run("systemctl", "--user", "disable", "--now", self._unit)

    def forget(self) -> None:
        _run("systemctl", "--user", "daemon-reload")
        _succeeds("systemctl", "--user", "reset-failed", self._unit)  # it fails unless the unit has failed

    def describe_start(self) -> str:
        if Path("/var/lib/systemd/linger", getpass.getuser()).exists():
            return "It starts when the machine does."
        return "It runs only while you are logged in. To start it with the machine, run:\n  loginctl enable-linger"


class Launchd:
    """A launch agent on macOS."""

    def __init__(self, name: str) -> None:
        self._label = f"task-swarm.{name}"
        self._domain = f"gui/{os.getuid()}"
        self._target = f"{self._domain}/{self._label}"
        self._log = Path.home() / "Library" / "Logs" / f"{name}.log"
        self.path = Path.home() / "Library" / "LaunchAgents" / f"{self._label}.plist"
        self.log_command = shell.join(["tail", str(self._log)])

    def check_available(self) -> None:
        _run("launchctl", "print", self._domain, hint="this user must be logged in at the Mac's screen")

    def render(self, service: Service) -> bytes:
        return plistlib.dumps(
            {
                "Label": self._label,
                "ProgramArguments": service.command,
                "WorkingDirectory": str(service.directory),
                "EnvironmentVariables": dict(service.environment),
                "RunAtLoad": True,
                "KeepAlive": {"SuccessfulExit": False},
                "ThrottleInterval": RESTART_DELAY_S,
                "ExitTimeOut": service.stop_timeout_s,
                "StandardOutPath": str(self._log),
                "StandardErrorPath": str(self._log),
            }
        )

    def enable(self) -> None:
        _run("launchctl", "bootstrap", self._domain, str(self.path))

    def disable(self) -> None:
        _succeeds("launchctl", "bootout", self._target)  # it fails if the agent is not loaded, or is still stopping
        deadline = time.monotonic() + plistlib.loads(self.path.read_bytes()).get("ExitTimeOut", 0) + RESTART_DELAY_S
        while _succeeds("launchctl", "print", self._target):
            if time.monotonic() > deadline:
                raise ConfigurationError("the service did not stop", hint=f"run: launchctl bootout {self._target}")
            time.sleep(POLL_INTERVAL_S)

    def forget(self) -> None:
        pass

    def describe_start(self) -> str:
        return "It runs while you are logged in."


def _escape_specifiers(text: str) -> str:
    return text.replace("%", "%%")


def _quote(word: str) -> str:
    """Quote a word as systemd.syntax(7) describes."""
    escaped = word.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{_escape_specifiers(escaped)}"'


def _run(*command: str, hint: str | None = None) -> None:
    try:
        result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    except FileNotFoundError:
        raise ConfigurationError(f"{command[0]} is not installed", hint=hint) from None
    if result.returncode:
        cause = result.stderr.decode(errors="replace").strip().partition("\n")[0]
        raise ConfigurationError(f"{shell.join(command)} failed: {cause}", hint=hint)


def _succeeds(*command: str) -> bool:
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False).returncode == 0
