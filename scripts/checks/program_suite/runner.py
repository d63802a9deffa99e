"""Runs of generated programs under python and under swarm python."""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from program_suite.generator import BOTH_LANES, OWN_LANE, RESUMED, Program

HUNG = "exit code: none, because it timed out"
#: Unbuffered lines of different processes would be mixed, and compiling every module would double the time.
REMOVED_VARIABLES = ("SWARM_", "VIRTUAL_ENV", "PYTHONUNBUFFERED", "PYTHONDONTWRITEBYTECODE")


@dataclasses.dataclass
class Run:
    """A finished run.

    Attributes:
        outcome: The lines that are compared: the exit code, the output and the files.
        messages: The rest of its standard error.
    """

    outcome: list[str]
    messages: str
    own_calls: int = 0
    worker_calls: int = 0
    reused_calls: int = 0


def read_run(directory: Path, ending: str, stdout: str, stderr: str) -> Run:
    ordered: dict[str, list[str]] = {"stdout": [], "stderr": []}
    unordered = []
    for stream, text in (("stdout", stdout), ("stderr", stderr)):
        for line in text.splitlines():
            if re.match(r"call (claimed )?\d", line):
                unordered.append(f"{stream}: {line}")
            else:
                ordered[stream].append(line)
    for path in directory.glob("out/**/*"):
        if path.is_file():
            content = path.read_bytes().splitlines(keepends=True)
            if path.suffix == ".log":
                content.sort()
            unordered.append(f"{path.relative_to(directory)}: {b''.join(content)!r}")
    return Run([ending, *ordered["stdout"], *sorted(unordered)], "\n".join(ordered["stderr"]))


def estimate_slowdown() -> float:
    """Return the factor by which to extend durations. They suffice for up to two busy processes on each core."""
    return max(1.0, os.getloadavg()[0] / (os.cpu_count() or 1) / 2)


def kill_group(group: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(group, signal.SIGKILL)


@dataclasses.dataclass
class Runner:
    """The settings that all runs share.

    Attributes:
        swarm: The command to test. Programs use the python beside it.
        directory: The parent of the runs' directories.
        cache: The directory for the outcomes under python.
        login: The variables that select a root.
        total_s: The duration of a program that workers should join, or that will be killed.
    """

    swarm: Path
    directory: Path
    cache: Path
    login: Mapping[str, str]
    total_s: float
    timeout_s: float
    _groups: set[int] = dataclasses.field(default_factory=set)

    def write(self, program: Program) -> str:
        if program.mode == OWN_LANE:
            return program.write(program.short_pause_s)
        total_s = self.total_s
        if program.mode == BOTH_LANES:
            total_s *= estimate_slowdown()
        return program.write(program.compute_pause_s(total_s))

    def get_expected(self, program: Program) -> list[str]:
        source = program.write(0)
        path = self.cache / hashlib.sha256(f"{sys.version}{source}".encode()).hexdigest()
        with contextlib.suppress(FileNotFoundError, json.JSONDecodeError):
            return json.loads(path.read_text())
        outcome = self.run_python(source).outcome
        if HUNG not in outcome:
            path.write_text(json.dumps(outcome))
        return outcome

    def run_python(self, source: str) -> Run:
        with self._create_project(source) as directory:
            return self._run(["python"], directory)

    def run_swarm(self, program: Program) -> Run:
        command = [str(self.swarm), "python"]
        if program.mode == BOTH_LANES:
            command += ["--with-local", "--files", "out"]
            if "trust" in program.tags:
                command.append("--trust-results")
        with self._create_project(self.write(program)) as directory:
            shutil.copy(Path(__file__).with_name("probe.py"), directory / "site-packages/sitecustomize.py")
            if program.mode == RESUMED:
                return self._kill_and_resume(command, directory, program.kill_after)
            run = self._run(command, directory)
            with contextlib.suppress(FileNotFoundError):
                run.own_calls, run.worker_calls = map(int, (directory / "site-packages/calls").read_text().split())
            return run

    def kill_programs(self) -> None:
        """End the running programs. Ctrl-C does not reach them, because each has its own process group."""
        for group in list(self._groups):
            kill_group(group)

    def _kill_and_resume(self, command: Sequence[str], directory: Path, calls: int) -> Run:
        (directory / "kill").write_text(str(calls))
        was_killed = f"exit code: {-signal.SIGKILL}" in self._run(command, directory).outcome
        (directory / "kill").unlink()
        run = self._run([*command, "--resume"], directory)
        if was_killed:
            run.reused_calls = max(
                map(int, re.findall(r"(?:Reused the results? of|Reusing) (\d+)", run.messages)), default=0
            )
        return run

    @contextlib.contextmanager
    def _create_project(self, source: str) -> Iterator[Path]:
        with tempfile.TemporaryDirectory(dir=self.directory, ignore_cleanup_errors=True) as name:
            for child in ("project/out", "site-packages", "temporary"):
                Path(name, child).mkdir(parents=True)
            Path(name, "project/program.py").write_text(source)
            yield Path(name)

    def _run(self, command: Sequence[str], directory: Path) -> Run:
        environment = {name: value for name, value in os.environ.items() if not name.startswith(REMOVED_VARIABLES)}
        environment |= {f"XDG_{kind}_HOME": f"{directory}/{kind.lower()}" for kind in ("CONFIG", "DATA", "STATE")}
        environment |= {
            "XDG_CACHE_HOME": f"{self.directory}/cache",
            "PATH": f"{self.swarm.parent}:{os.environ['PATH']}",
            "PYTHONPATH": f"{directory}/site-packages",
            "TMPDIR": f"{directory}/temporary",
            **self.login,
        }
        process = subprocess.Popen(
            [*command, "program.py"],
            cwd=directory / "project",
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            process_group=0,
        )
        self._groups.add(process.pid)
        try:
            streams = process.communicate(timeout=(self.total_s + self.timeout_s) * estimate_slowdown())
            ending = f"exit code: {process.returncode}"
        except subprocess.TimeoutExpired:
            kill_group(process.pid)
            streams = process.communicate()
            ending = HUNG
        finally:
            self._groups.discard(process.pid)
        return read_run(directory / "project", ending, *streams)
