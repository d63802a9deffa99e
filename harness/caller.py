"""The runner of users' programs, under ``python`` and under ``swarm python``."""

from __future__ import annotations

import contextlib
import importlib.metadata
import itertools
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import textwrap
import threading
import venv
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from harness.forked_launcher import kill_group, run_forked
from harness.package_index import write_files
from harness.patience import TEST_TIMEOUT_S
from harness.terminal import Terminal
from harness.tied import tied
from swarm.content.environment import OWN_PYTHON

if TYPE_CHECKING:
    from swarm.client import Client

SWARM = Path(sys.executable).with_name("swarm")
PROGRAMS = Path(__file__).parents[1] / "tests/acceptance/programs"
SITE = f"lib/python{OWN_PYTHON}/site-packages"
#: The standard input of every run.
TYPED = "typed\n"
#: Unlike ``set_start_method``, this leaves the program its own choice.
FORK_BY_DEFAULT = "import multiprocessing as m; m.context._default_context._default_context = m.get_context('fork')"
#: With this variable, a program has Python's own default.
KEEP_START_METHOD = "HARNESS_KEEP_START_METHOD"

Done = subprocess.CompletedProcess[str]


class Result(NamedTuple):
    """What must be the same as under ``python``."""

    output: str
    files: Mapping[str, bytes | bool]
    exit_code: int


class Run(NamedTuple):
    result: Result
    messages: str
    worker_calls: int


class Caller:
    """A user who runs programs. Leaving the context kills those that are still running.

    Attributes:
        directory: The working directory.
        variables: The whole environment. Methods take further variables as keywords.
        client: The user's client, if they are logged in.
        forks: ``run`` uses ``harness.forked_launcher``. ``start`` and terminals always use a new interpreter.
    """

    def __init__(self, directory: Path, variables: Mapping[str, str], *, timeout_s: float = TEST_TIMEOUT_S) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.variables = dict(variables)
        self.timeout_s = timeout_s
        self.client: Client | None = None
        self.forks = False
        self._processes: list[subprocess.Popen[str]] = []

    def __enter__(self) -> Caller:
        return self

    def __exit__(self, *_: object) -> None:
        for process in self._processes:
            with process:
                if process.poll() is None:
                    kill_group(process.pid)

    def activate(self, environment: Path | str) -> None:
        self.variables["PATH"] = f"{environment}/bin:/usr/bin:/bin"

    def create_environment(self, *packages: str) -> Path:
        """Create and activate ``venv`` in the working directory, and return its ``site-packages``."""
        self.activate(self.directory / "venv")
        return create_environment(self.directory / "venv", *packages)

    def add_probe(self, *, wait_s: float = 0, kill_after: int = 0, cores: int = 0) -> dict[str, str]:
        """Return the variables that add ``harness.probe`` to one run. ``count_calls`` takes them afterwards.

        Args:
            wait_s: The own lane starts only once a worker has answered, or after this time.
            kill_after: Kill the program once it has recorded this many calls.
            cores: Report at least this many cores. A pool that uses all cores takes all of a worker's processes.
        """
        site = Path(tempfile.mkdtemp(prefix=".probe-", dir=self.directory.parent), "site-packages")
        write_files(site, {"wait_s": str(round(wait_s)), "kill_after": str(kill_after), "cores": str(cores)})
        shutil.copy(Path(__file__).with_name("probe.py"), site / "sitecustomize.py")
        return {"PYTHONPATH": os.pathsep.join(filter(None, [str(site), self.variables.get("PYTHONPATH")]))}

    def await_workers(self) -> dict[str, str]:
        """Return the variables with which one run's own lane starts only once a worker has answered."""
        return self.add_probe(wait_s=self.timeout_s)

    def start(self, *command: str | Path, cwd: str | Path = "", **variables: str | None) -> subprocess.Popen[str]:
        """Start a command in a new session. A variable that is None is removed."""
        process = subprocess.Popen(
            tied(command) if threading.current_thread() is threading.main_thread() else command,
            cwd=self.directory / cwd,
            env=self._merge(variables),
            text=True,
            start_new_session=True,
            **dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE),
        )
        self._processes.append(process)
        return process

    def run(
        self, *command: str | Path, cwd: str | Path = "", files: Mapping[str, str] = {}, **variables: str | None
    ) -> Done:
        """Write some files without their indentation, and run a command to its end."""
        directory = self.directory / cwd
        write_files(directory, {name: textwrap.dedent(text) for name, text in files.items()})
        if self.forks and command[:2] == (SWARM, "python"):
            words = list(map(str, command))
            done = run_forked(words, cwd=directory, env=self._merge(variables), typed=TYPED, timeout_s=self.timeout_s)
        else:
            done = self._finish(self.start(*command, cwd=cwd, **variables))
        done.stderr = re.sub(r"(?m)^Waiting for workers: .*\n", "", done.stderr)  # only a busy machine shows these
        return done

    def run_swarm(self, *arguments: str | Path, **options: Any) -> Done:
        return self.run(SWARM, "python", *arguments, **options)

    def run_source(self, source: str, *options: str) -> Done:
        return self.run_swarm(*options, "main.py", files={"main.py": source})

    def run_copy(self, program: Path, options: Sequence[str] | None, *, cores: int = 0) -> Run:
        """Run a program in a copy of its directory, under ``swarm python`` or, if ``options`` is None, ``python``.

        A comment such as ``# python: -O`` or ``# swarm: --files out`` at the start of a line adds options.
        """
        command = ["python"] if options is None else [SWARM, "python", *options, *_read_options(program, "swarm")]
        probe = self.add_probe(cores=cores)
        with tempfile.TemporaryDirectory(dir=self.directory.parent) as temporary:
            directory = shutil.copytree(program.parent, Path(temporary, "project"))
            done = self.run(*command, *_read_options(program, "python"), program.name, cwd=directory, **probe)
            return Run(Result(done.stdout, read_files(directory), done.returncode), done.stderr, count_calls(probe)[1])

    def compare(self, *arguments: str, options: Sequence[str] = (), **variables: str) -> tuple[str, set[str]]:
        """Check a program's output and exit code. Return its messages, and the functions that workers completed."""
        expected = self.run("python", *arguments, **variables)
        with self.record_jobs() as jobs:
            done = self.run_swarm(*options, *arguments, **variables)
        assert expected.stdout, expected.stderr
        assert (done.stdout, done.returncode) == (expected.stdout, expected.returncode), (done, expected)
        tasks = [task for job in jobs for task in self.client.tasks(job=job, status="completed")]
        return done.stderr, {task.spec["function"] for task in tasks}

    def compare_source(self, source: str) -> None:
        """Check that a program succeeds, and that even its messages are the same."""
        expected = self.run("python", "main.py", files={"main.py": source})
        done = self.run_source(source)
        assert (expected.returncode, bool(expected.stdout)) == (0, True), expected.stderr
        assert (done.returncode, done.stdout, done.stderr) == (0, expected.stdout, expected.stderr), (done, expected)

    @contextlib.contextmanager
    def record_jobs(self) -> Iterator[list[str]]:
        """Yield a list that afterwards has the IDs of the user's new jobs, the latest first."""
        latest = next(self._iter_jobs(), None)
        jobs: list[str] = []
        yield jobs
        jobs += itertools.takewhile(lambda job: job != latest, self._iter_jobs())

    @contextlib.contextmanager
    def open_terminal(self, *command: str | Path, **variables: str) -> Iterator[Terminal]:
        """Run a command in a terminal of its own, which it can use for prompts."""
        argv = ["setsid", "--ctty", "env", f"--chdir={self.directory}", *command]
        with Terminal(argv, {**self.variables, "PYTHONPATH": "", **variables}) as terminal:
            try:
                yield terminal
            except BaseException as exc:
                exc.add_note("\n".join(terminal.lines))
                raise

    def watch(self, *arguments: str | Path, **variables: str) -> contextlib.AbstractContextManager[Terminal]:
        """Start ``swarm python`` in a terminal."""
        return self.open_terminal(SWARM, "python", *arguments, **variables)

    def read_screen(self, *arguments: str, within_s: float = TEST_TIMEOUT_S) -> list[str]:
        """Return the lines that a successful run of ``swarm python`` leaves on the screen."""
        with self.watch(*arguments) as terminal:
            assert terminal.process.wait(within_s) == 0
            terminal.wait()
            return terminal.lines

    def run_plain(self, *arguments: str) -> tuple[str, dict[str, bytes]]:
        """Return the output of ``python``, and take its files."""
        done = self.run("python", *arguments)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip(), self.take_files()

    def take_files(self) -> dict[str, bytes]:
        """Return the files in ``out``, and remove that directory."""
        files = {path.name: path.read_bytes() for path in self.directory.glob("out/*")}
        shutil.rmtree(self.directory / "out", ignore_errors=True)
        return files

    def _iter_jobs(self) -> Iterator[str]:
        if self.client is not None:
            yield from (job.id for job in self.client.jobs())

    def _merge(self, variables: Mapping[str, str | None]) -> dict[str, str]:
        return {name: value for name, value in {**self.variables, **variables}.items() if value is not None}

    def _finish(self, process: subprocess.Popen[str]) -> Done:
        try:
            streams = process.communicate(TYPED, self.timeout_s)
        except subprocess.TimeoutExpired as exc:
            kill_group(process.pid)
            exc.output, exc.stderr = process.communicate()
            exc.add_note(exc.stderr)
            raise
        return subprocess.CompletedProcess(process.args, process.returncode, *streams)


def create_environment(directory: Path, *packages: str) -> Path:
    """Create a virtual environment with copies of some installed packages, and return its ``site-packages``.

    Its pools fork by default, as they do before Python 3.14, so programs need no main guard. Tests of the other start
    methods name those, or set ``KEEP_START_METHOD``.
    """
    venv.create(directory, symlinks=True)
    hook = f"import os; {KEEP_START_METHOD!r} in os.environ or exec({FORK_BY_DEFAULT!r})\n"
    (directory / SITE / "fork_by_default.pth").write_text(hook)
    for distribution in map(importlib.metadata.distribution, packages):
        for top in {file.parts[0] for file in distribution.files} - {".."}:
            source = distribution.locate_file(top)
            shutil.copytree(source, directory / SITE / top, ignore=shutil.ignore_patterns("test"))
    return directory / SITE


def count_calls(probe: Mapping[str, str]) -> tuple[int, int]:
    """Return the numbers of calls that a run with a probe has finished on the own lane and on workers."""
    file = Path(probe["PYTHONPATH"].partition(os.pathsep)[0], "calls")
    if not file.exists():
        return 0, 0
    own, elsewhere = file.read_text().split()
    return int(own), int(elsewhere)


def read_files(directory: Path, *parts: str) -> dict[str, bytes | bool]:
    """Return the contents of a directory, or of some of its subdirectories. A directory's value is True."""
    paths = [path for part in parts or [""] for path in (directory / part).rglob("*")]
    paths = [path for path in paths if "__pycache__" not in path.parts]
    return {str(path.relative_to(directory)): path.is_dir() or path.read_bytes() for path in paths}


def read_first_version(program: Path) -> tuple[int, ...]:
    """Return the version of Python that a program names in a comment such as ``# since: 3.15``."""
    return tuple(int(part) for version in _read_options(program, "since") for part in version.split("."))


def may_differ(program: Path, mode: str) -> bool:
    """Return whether a program names a mode in a comment such as ``# differs: no-local``."""
    return mode in _read_options(program, "differs")


def _read_options(program: Path, command: str) -> list[str]:
    return shlex.split(" ".join(re.findall(rf"^# {command}: (.*)", program.read_text(), re.MULTILINE)))
