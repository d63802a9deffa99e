"""The runs of a whole program, under ``python`` and with an added host."""

from __future__ import annotations

import contextlib
import json
import math
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import psutil
from uv import find_uv_bin

from harness.lab_hosts import Lab
from harness.tied import tied
from scripts.checks.gap_suite.runner import SWARM, clear_home, digest_files, list_files, list_variables
from scripts.checks.whole_suite.catalog import PACKAGES, Program

_HERE = Path(__file__).parent
_HUB_EXIT_S = 20
_TIMEOUT_S = 900
#: A slowed process runs for this long between its pauses.
_SLICE_S = 0.05
_DIGEST_RASTER = """import hashlib, rasterio, sys
with rasterio.open(sys.argv[1]) as file:
    print(file.profile, hashlib.sha256(file.read()).hexdigest())"""


class Run(NamedTuple):
    exit_code: int
    stdout: str
    stderr: str
    files: dict[str, str]
    took_s: float

    @property
    def host_calls(self) -> int:
        """The number of calls that the summary attributes to the host."""
        match = re.search(r"(\d[\d,]*) (?:calls? ran )?on lab1", " ".join(self.stderr.split()))
        return int(match[1].replace(",", "")) if match else 0

    def list_differences(self, expected: Run) -> list[str]:
        differences = sorted({path for path, _ in self.files.items() ^ expected.files.items()})
        if self.stdout != expected.stdout:
            differences.insert(0, "the output")
        if self.exit_code != expected.exit_code:
            differences.insert(0, f"exit code {self.exit_code}")
        return differences


class Runner:
    """The owner of the cache directory, which has the environment, the inputs and the caller's home."""

    def __init__(self, cache: Path, work_s: float) -> None:
        self._cache = cache
        self._work_s = work_s
        self._python = cache / "venv/bin/python"
        self._home = cache / "home"

    def prepare(self) -> None:
        """Install the programs, unless they are up to date."""
        for directory in (self._home, self._cache / "logs"):
            directory.mkdir(exist_ok=True)
        stamp = self._cache / "venv" / digest_files([], " ".join(PACKAGES))
        if stamp.exists():
            return
        shutil.rmtree(self._cache / "cases", ignore_errors=True)
        # The host has the system's Python too, so it needs no download.
        if not self._python.exists():
            subprocess.run([find_uv_bin(), "venv", "-q", "-p", "/usr/bin/python3", "venv"], cwd=self._cache, check=True)
        subprocess.run(
            [find_uv_bin(), "pip", "install", "-q", "-p", self._python, *PACKAGES], cwd=self._cache, check=True
        )
        stamp.touch()

    def add_host(self, lab: Lab) -> str:
        """Add the host, and return the line that describes it."""
        command = [sys.executable, "-P", "-c", SWARM, "hosts", "add", "--yes", "lab1"]
        done = subprocess.run(
            command, cwd=self._home, env=self._list_variables(lab), capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout.partition(".")[0]

    def load_expected(self, program: Program, *, is_fresh: bool = False) -> Run:
        """Return the run under ``python``. It is kept until the program or its size changes."""
        path = self._prepare_case(program) / "expected.json"
        if is_fresh or not path.exists():
            is_script = program.command.split()[0].endswith(".py")
            run = self._run(program, ["python"] if is_script else [], "python")
            assert run.exit_code == 0, run.stderr or run.stdout
            path.write_text(json.dumps(run))
        return Run(*json.loads(path.read_text()))

    def run_with_host(self, program: Program, lab: Lab, mode: str, slowdown: float) -> Run:
        launcher = [sys.executable, "-P", "-c", SWARM, "python", "--on", "lab1"]
        return self._run(program, launcher, mode, lab=lab, slowdown=slowdown)

    def _choose_size(self, program: Program) -> int:
        return math.ceil(program.size_per_s * self._work_s)

    def _prepare_case(self, program: Program) -> Path:
        """Return a directory whose ``home`` has a program's script and inputs."""
        size = self._choose_size(program)
        scripts = list((_HERE / "programs").glob(program.command.split()[0]))
        version = digest_files([_HERE / "make_inputs.py", *scripts], program.command)
        case = self._cache / f"cases/{program.name}-{size}-{version}"
        if not (case / "home").exists():
            shutil.rmtree(case, ignore_errors=True)
            study = case / "new/study"
            study.mkdir(parents=True)
            for script in scripts:
                shutil.copy(script, study)
            subprocess.run([self._python, _HERE / "make_inputs.py", program.name, str(size)], cwd=study, check=True)
            study.parent.rename(case / "home")
        return case

    def _list_variables(self, lab: Lab | None) -> dict[str, str]:
        variables = {"LANG": "C.UTF-8", "KERNEL_SIZE": "5", "XDG_CONFIG_HOME": str(self._cache / "config")}
        return variables | list_variables(self._python, self._home, lab)

    def _run(
        self, program: Program, launcher: Sequence[str], label: str, *, lab: Lab | None = None, slowdown: float = 1
    ) -> Run:
        try:
            clear_home(self._home)
        except OSError:  # the previous program's hub is still saving its state
            time.sleep(_HUB_EXIT_S)
            clear_home(self._home)
        shutil.copytree(self._prepare_case(program) / "home", self._home, dirs_exist_ok=True)
        study = self._home / "study"
        command = tied([*launcher, *program.command.format(size=self._choose_size(program)).split()])
        output = self._cache / f"logs/{program.name}-{label}.out"
        errors = output.with_suffix(".err")
        started_at = time.monotonic()
        with (study / (program.stdin or os.devnull)).open() as stdin, output.open("w") as out, errors.open("w") as err:
            process = psutil.Popen(
                command, cwd=study, env=self._list_variables(lab), stdin=stdin, stdout=out, stderr=err
            )
        if program.counts_cores:
            process.cpu_affinity(list(range(psutil.cpu_count() or 1)))
        exit_code = _wait(process, slowdown)
        took_s = time.monotonic() - started_at
        paths = [path for path in list_files(self._home) if path.name != program.log]
        files = {os.path.relpath(path, study): digest_files([path]) for path in paths}
        if program.raster in files and exit_code == 0:
            command = [self._python, "-c", _DIGEST_RASTER, program.raster]
            files[program.raster] = subprocess.check_output(command, cwd=study, text=True)
        text = output.read_text()
        if not program.is_ordered:
            text = "\n".join(sorted(text.splitlines()))
        return Run(exit_code, text, errors.read_text(), files, took_s)


def _wait(program: psutil.Popen, slowdown: float) -> int:
    deadline = time.monotonic() + _TIMEOUT_S
    while program.poll() is None and time.monotonic() < deadline:
        time.sleep(_SLICE_S)
        _confine_children(program)
        if slowdown > 1:
            _pause_pool(program, (slowdown - 1) * _SLICE_S)
    if program.poll() is None:
        program.kill()
    return int(program.wait())


def _confine_children(program: psutil.Popen) -> None:
    cpus = sorted(os.sched_getaffinity(0))
    with contextlib.suppress(psutil.Error):  # a process has just ended
        if program.cpu_affinity() != cpus:
            for child in program.children():
                child.cpu_affinity(cpus)


def _pause_pool(program: psutil.Popen, pause_s: float) -> None:
    """Pause the program's forks and spawned processes, but not the commands that prepare its host."""
    paused = []
    try:
        with contextlib.suppress(psutil.Error):  # a process has just ended
            for child in program.children(recursive=True):
                words = child.cmdline()
                if words == program.cmdline() or re.search("multiprocessing-fork|popen_loky", " ".join(words)):
                    paused.append(child)
                    child.suspend()
        time.sleep(pause_s)
    finally:
        for child in paused:
            with contextlib.suppress(psutil.Error):
                child.resume()
