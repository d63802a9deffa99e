"""Runs of generated programs under python and under swarm python."""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
import json
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from harness.caller import SWARM, Caller, count_calls
from harness.generated_programs.generator import BOTH_LANES, OWN_LANE, RESUMED, Program

HUNG = "exit code: none, because it timed out"
#: More than the largest pool has, which would otherwise take the processes that other programs need.
CORES = 4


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


@dataclasses.dataclass
class Runner:
    """The settings that all runs share.

    Attributes:
        cache: The directory for the outcomes under python.
        total_s: The duration of a program that workers should join, or that will be killed.
        swarm: The command to test.
    """

    caller: Caller
    cache: Path
    total_s: float
    swarm: Path = SWARM

    def write(self, program: Program) -> str:
        if program.mode == OWN_LANE:
            return program.write(program.short_pause_s)
        return program.write(program.compute_pause_s(self.total_s))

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
        command = [self.swarm, "python"]
        if program.mode == BOTH_LANES:
            command += ["--with-local", "--files", "out"]
            if "trust" in program.tags:
                command.append("--trust-results")
        with self._create_project(self.write(program)) as directory:
            if program.mode == RESUMED:
                return self._kill_and_resume(command, directory, program.kill_after)
            probe = {}
            if program.mode == BOTH_LANES:  # some programs never use a worker, so the wait must end before the run
                probe = self.caller.add_probe(wait_s=self.caller.timeout_s / 2, cores=CORES)
            run = self._run(command, directory, **probe)
            if probe:
                run.own_calls, run.worker_calls = count_calls(probe)
            return run

    def _kill_and_resume(self, command: Sequence[str | Path], directory: Path, calls: int) -> Run:
        first = self._run(command, directory, **self.caller.add_probe(kill_after=calls))
        was_killed = f"exit code: {-signal.SIGKILL}" in first.outcome
        run = self._run([*command, "--resume"], directory)
        if was_killed:
            run.reused_calls = max(
                map(int, re.findall(r"(?:Reused the results? of|Reusing) (\d+)", run.messages)), default=0
            )
        return run

    @contextlib.contextmanager
    def _create_project(self, source: str) -> Iterator[Path]:
        # Below pytest's directory, the path of a fork server's socket would be too long.
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
            for child in ("project/out", "temporary"):
                Path(name, child).mkdir(parents=True)
            Path(name, "project/program.py").write_text(source)
            yield Path(name)

    def _run(self, command: Sequence[str | Path], directory: Path, **variables: str) -> Run:
        project = directory / "project"
        variables |= {f"XDG_{kind}_HOME": f"{directory}/{kind.lower()}" for kind in ("CONFIG", "DATA", "STATE")}
        try:
            done = self.caller.run(*command, "program.py", cwd=project, TMPDIR=f"{directory}/temporary", **variables)
        except subprocess.TimeoutExpired as exc:
            return read_run(project, HUNG, exc.output, exc.stderr)
        return read_run(project, f"exit code: {done.returncode}", done.stdout, done.stderr)
