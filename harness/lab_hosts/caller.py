"""The user of a lab, who runs programs in a directory of their own."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

from harness.lab_hosts.lab import Lab
from harness.lab_hosts.mirror import make_python_mirror
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT, command, until
from harness.terminal import Terminal

PROGRAMS = PROJECT / "tests/acceptance/programs/hosts"
#: Two hosts install Python and scikit-learn, perhaps on one busy machine.
INSTALLATION_S = 600
FILES = ("--read", "data", "--files", "out")


class Caller:
    """A directory with the programs and some data, and a home for the swarm's state."""

    def __init__(self, directory: Path, variables: Mapping[str, str] = {}, *, files: int = 12) -> None:
        self.directory = directory / "work"
        shutil.copytree(PROGRAMS, self.directory)
        shutil.copy(PROJECT / "docs/examples/search.py", self.directory)
        (self.directory / "data").mkdir()
        for number in range(files):
            (self.directory / f"data/{number:02}.txt").write_text(f"line {number}\n" * number)
        self.variables = {
            **variables,
            "PATH": f"{Path(sys.executable).parent}:{variables.get('PATH', os.environ['PATH'])}",
            **{f"XDG_{kind}_HOME": str(directory / kind.lower()) for kind in ("CONFIG", "DATA", "STATE")},
        }

    def run_plain(self, *arguments: str) -> tuple[str, dict[str, bytes]]:
        """Return the output and the files of ``python``, and remove the files."""
        done = subprocess.run([sys.executable, *arguments], cwd=self.directory, capture_output=True, check=True)
        return done.stdout.decode().strip(), self.take_files()

    def manage_hosts(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run ``swarm hosts``."""
        return subprocess.run(
            [*command("swarm"), "hosts", *arguments],
            cwd=self.directory,
            env=os.environ | self.variables,
            input="",
            capture_output=True,
            text=True,
            timeout=INSTALLATION_S,
            check=False,
        )

    def add_host(self, place: str) -> None:
        done = self.manage_hosts("add", "--yes", place)
        assert done.returncode == 0, done.stderr

    def take_files(self) -> dict[str, bytes]:
        files = {path.name: path.read_bytes() for path in self.directory.glob("out/*")}
        shutil.rmtree(self.directory / "out", ignore_errors=True)
        return files

    def forget_notices(self) -> None:
        """Make the next run announce its hosts, as a first run does."""
        shutil.rmtree(f"{self.variables['XDG_STATE_HOME']}/task-swarm/notices", ignore_errors=True)

    def start(self, *arguments: str) -> contextlib.AbstractContextManager[Terminal]:
        """Run ``swarm python``."""
        return self.open_terminal(*command("swarm"), "python", *arguments)

    @contextlib.contextmanager
    def open_terminal(self, *words: str) -> Iterator[Terminal]:
        """Run a command in a terminal of its own, which it can use for prompts."""
        argv = ["setsid", "--ctty", "env", f"--chdir={self.directory}", *words]
        with Terminal(argv, {**self.variables, "PYTHONPATH": ""}) as terminal:
            try:
                yield terminal
            except BaseException as exc:
                exc.add_note("\n".join(terminal.lines))
                raise

    def run(self, *arguments: str, within_s: float = TEST_TIMEOUT_S) -> list[str]:
        """Return the lines that a successful run leaves on the screen."""
        with self.start(*arguments) as terminal:
            assert terminal.process.wait(within_s) == 0
            terminal.wait()
            return terminal.lines


def count_calls(lines: list[str]) -> dict[str, int]:
    """Return the calls of each host that a run's summary names."""
    summary = re.search(r"\d+ calls? ran (here|on).*?\.", " ".join(" ".join(lines).replace(",", "").split()))
    shares = re.findall(r"(\d+)(?: calls? ran)? on (\w+)", summary[0]) if summary else []
    return {host: int(calls) for calls, host in shares}


def list_leftovers(lab: Lab) -> list[str]:
    return [f"{host.name}: {line}" for host in lab.hosts.values() for _, line in host.list_processes()]


def open_caller(lab: Lab, directory: Path, **options: int) -> Caller:
    return Caller(directory, {**lab.variables, **make_python_mirror()}, **options)


def list_shared(caller: Caller) -> list[str | Path]:
    """Return what a host must see to run calls in place."""
    return [caller.directory, PROJECT, sys.prefix, sys.base_prefix]


def wait_until_clean(lab: Lab) -> float:
    started_at = time.monotonic()
    until(lambda: not list_leftovers(lab), "no process on any host")
    return time.monotonic() - started_at
