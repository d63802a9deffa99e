"""Package installation, caching, namespaces and server processes."""

from __future__ import annotations

import contextlib
import fcntl
import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, NoReturn

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "swarm-real-sites"
BASE_PACKAGES = ("iproute2", "nginx", "wget")
SERVER_TIMEOUT_S = 120
POLL_INTERVAL_S = 0.1

Command = Sequence[str | Path]


class SetupError(Exception):
    """A failure to install or start a site."""


def run(*command: str | Path, stdin: str = "", cwd: Path | None = None) -> str:
    """Run a setup command and return its standard output."""
    result = subprocess.run(command, input=stdin, cwd=cwd, capture_output=True, text=True, check=False)
    if result.returncode:
        raise SetupError(f"{shlex.join(map(str, command))} failed:\n{result.stdout}{result.stderr}")
    return result.stdout


def install_debian_packages(packages: Iterable[str]) -> None:
    statuses = run("dpkg-query", "--show", "--showformat=${Package} ${db:Status-Status}\n").splitlines()
    missing = sorted(name for name in {*BASE_PACKAGES, *packages} if f"{name} installed" not in statuses)
    if missing:
        print(f"Installing {', '.join(missing)}", file=sys.stderr)
        apt = ("env", "RUNLEVEL=1", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-o", "DPkg::Lock::Timeout=600")
        run(*apt, "update")
        run(*apt, "install", "--yes", "--no-install-recommends", *missing)


def install_npm_packages(directory: str | Path, packages: Iterable[str]) -> None:
    run("npm", "install", "--prefix", directory, "--ignore-scripts", "--no-audit", *packages)


def write_file(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def build_once(directory: Path, build: Callable[[Path], None]) -> None:
    """Fill a cache directory, unless a previous or concurrent run has completed it."""
    directory.parent.mkdir(parents=True, exist_ok=True)
    marker = directory / ".complete"
    with open(f"{directory}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not marker.exists():
            print(f"Building {directory}", file=sys.stderr)
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir()
            build(directory)
            marker.touch()


def is_isolated() -> bool:
    """Return whether this process was started by `restart_isolated`."""
    return "REAL_SITES_ISOLATED" in os.environ


def restart_isolated() -> NoReturn:
    """Restart the script in new network and PID namespaces. The latter ensures that no server outlives it."""
    unshare = ("unshare", "--net", "--pid", "--kill-child", "--mount-proc")
    run(*unshare, "true")  # Report missing privileges as a setup error.
    env = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    # The shell stays as PID 1, which reaps orphans and is exempt from default signal handling.
    command = [*unshare, "bash", "-c", 'ip link set lo up && "$@"; exit', "bash", sys.executable, *sys.argv]
    signal.signal(signal.SIGINT, lambda *_: None)  # The child also receives Ctrl-C, and needs time to clean up.
    # unshare blocks SIGTERM, so it runs as a child that is killed when this process ends.
    sys.exit(subprocess.call(["setpriv", "--pdeathsig=KILL", *command], env=env | {"REAL_SITES_ISOLATED": "1"}))


@contextlib.contextmanager
def open_process(command: Command, **options: Any) -> Iterator[subprocess.Popen[bytes]]:
    """Start a process group, and kill it on exit."""
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, start_new_session=True, **options) as process:
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@contextlib.contextmanager
def open_server(port: int, command: Command, directory: Path) -> Iterator[None]:
    """Start a server in a directory, and wait until it accepts connections."""
    with tempfile.TemporaryFile("w+") as log, open_process(command, cwd=directory, stdout=log, stderr=log) as process:
        wait_until(lambda: is_listening(port) or process.poll() is not None, SERVER_TIMEOUT_S)
        if not is_listening(port):
            log.seek(0)
            raise SetupError(f"{shlex.join(map(str, command))} did not start:\n{log.read()}")
        yield
        process.terminate()  # A database needs a clean shutdown.
        wait_until(lambda: process.poll() is not None, SERVER_TIMEOUT_S)
    wait_until(lambda: not is_listening(port), SERVER_TIMEOUT_S)  # Child processes may still hold the port.


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def wait_until(condition: Callable[[], bool], timeout_s: float) -> None:
    """Return when the condition holds or the timeout expires."""
    deadline = time.monotonic() + timeout_s
    while not condition() and time.monotonic() < deadline:
        time.sleep(POLL_INTERVAL_S)
