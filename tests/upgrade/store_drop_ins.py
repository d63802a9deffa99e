"""Recorder of interrupted runs of ``swarm python``, one for each place where calls can run.

``scripts/dev/old_data --drop-ins`` calls ``record``. The result has each run's home directory, with its journal, and
what the run printed. The remote run also has its root's data, with tasks that no worker has taken. A run with ``--on``
has its private root, and the host's disk in ``host``. The user in ``added-host`` has added two hosts. The run in
``spot-checked`` is remote too, and has its own program. Tasks name the standard library's directory, so record with an
environment of the system's Python.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from harness.package_index import list_files, write_files
from harness.patience import TEST_TIMEOUT_S
from harness.scene import Root, Scene, command, until
from swarm.content.environment import OWN_PYTHON
from tests.upgrade import releases
from tests.upgrade.store_crawls import delete_machine_files
from tests.upgrade.store_functions import ROOT_OPTIONS

PROGRAM: Final = "drop_in_program.py"
SPOT_CHECKED_PROGRAM: Final = "spot_checked_program.py"
OUTPUT: Final = "output.txt"
#: Journals and tasks have absolute paths, so the program always sees its home directory here.
HOME: Final = Path("/srv")
#: A host with its own disk. It needs a new /proc, because a sandbox cannot start below the partly read-only one.
_HOST: Final = (
    f"unshare --mount-proc bwrap --dev-bind / / --bind {HOME}/host {HOME} --chdir {HOME} "
    f"env TMPDIR={HOME} PATH=/usr/bin:/bin:{HOME}/venv/bin SWARM_PROCESSES=1"
)
IN_PLACE: Final = f"env TMPDIR={HOME}/host SWARM_PROCESSES=1"
#: A replacement for ssh, with which ``lab1`` leads to that host.
_SSH: Final = f"""#!/bin/sh
if [ "$1" = -G ]; then exec printf '%s\\n' 'host lab1' 'user maria' 'hostname lab1.example' 'port 22'; fi
while [ "$1" != lab1 ]; do shift; done
shift
exec {_HOST} sh -c "$*"
"""
_SHARED_FILES: Final = ("--files", "data", "--files", "results")
#: The arguments of ``swarm python`` for each place. The name of a run's home directory is its place.
_ARGUMENTS: Final = {
    "local": ("--local", PROGRAM, "local"),
    "remote": (*_SHARED_FILES, PROGRAM, "remote"),
    "on-host": ("--on", _HOST, "--no-local", *_SHARED_FILES, PROGRAM, "remote"),
    "in-place": ("--on", IN_PLACE, "--no-local", PROGRAM, "local"),
    "added-host": ("--on", "lab1", "--no-local", PROGRAM, "remote"),
    "spot-checked": ("--acceptance", "spot-check", "--no-local", SPOT_CHECKED_PROGRAM),
}
#: The places of the releases that lack some. Only the spot-checked calls of 0.7.0 have labels of their own.
_FEWER_PLACES: Final = {
    "0.4.0": ("local", "remote"),
    "0.5.0": ("local", "remote", "on-host", "in-place"),
    "0.6.0": ("local", "remote", "on-host", "in-place", "added-host"),
    "0.8.0": ("local", "remote", "on-host", "in-place", "added-host"),
}
#: These have third-party files or paths of the recording machine, or the program makes them again.
_OMITTED: Final = (
    *("*/venv", "*/.cache", "*/project/data", "*/project/results", "*/host/venv", "in-place/host/*"),
    *("*/host/.cache/task-swarm/hosts/packages-*", "*/host/**/bin/[Aa]ctivate*", "*/host/**/*.pyc"),
    "*/host/.cache/task-swarm/hosts/worker-*/swarm/*/",  # Git has the old worker, which a later release must not use
)


def start_program(home: Path, source: Path, root: Root | None, *options: str) -> subprocess.Popen[str]:
    """Start the program with the release in ``source``. Its other processes are killed with it, as in a power cut."""
    return _start_swarm(home, source, root, "python", *options, *_ARGUMENTS[home.name])


def manage_hosts(home: Path, source: Path, *arguments: str) -> str:
    """Run ``swarm hosts`` with the release in ``source``, and return its output."""
    process = _start_swarm(home, source, None, "hosts", *arguments)
    output, errors = process.communicate(timeout=TEST_TIMEOUT_S)
    assert process.returncode == 0, errors
    return output


def _start_swarm(home: Path, source: Path, root: Root | None, *arguments: str) -> subprocess.Popen[str]:
    releases.create_home(home)
    releases.create_home(home / "host")
    ssh = home / "venv/bin/ssh"
    ssh.write_text(_SSH)
    ssh.chmod(0o755)
    sandbox = ["bwrap", "--dev-bind", "/", "/", "--bind", str(home), str(HOME), "--chdir", str(HOME / "project")]
    sandbox += ["--unshare-pid", "--proc", "/proc", "--die-with-parent", "--unshare-uts", "--hostname", "example"]
    if os.geteuid() != 0:  # the host mounts /proc, and the name of its cache has the user's ID
        sandbox += ["--unshare-user", "--uid", "0", "--gid", "0", "--cap-add", "ALL"]
    return subprocess.Popen(
        [*sandbox, *command("swarm"), *arguments],
        env=releases.build_environment(HOME, source, root),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def install_metadata(home: Path, version: str) -> None:
    """Make the program's environment list a version of this project, as it does after ``pip install``."""
    files = {path: text for path, text in list_files("task_swarm", version).items() if ".dist-info/" in path}
    write_files(home / f"venv/lib/python{OWN_PYTHON}/site-packages", files)


def record(code: Path, directory: Path, places: Sequence[str] = ()) -> None:
    """Fill ``directory`` by running the release in ``code``."""
    version = (code / "pyproject.toml").read_text().partition('\nversion = "')[2].partition('"')[0]
    for place in places or _FEWER_PLACES.get(version, _ARGUMENTS):
        interrupt(code, version, directory / place)
    for pattern in _OMITTED:
        for path in list(directory.glob(pattern)):
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()
    delete_machine_files(directory)


def record_remote(code: Path, directory: Path) -> None:
    record(code, directory, ["remote"])


def interrupt(code: Path, version: str, home: Path) -> None:
    """Create a home directory with a run that was killed after its first calls."""
    (home / "project").mkdir(parents=True)
    program = SPOT_CHECKED_PROGRAM if home.name == "spot-checked" else PROGRAM
    shutil.copy(Path(__file__).with_name(program), home / "project")
    install_metadata(home, version)
    if home.name == "added-host":
        manage_hosts(home, code, "add", "--yes", "lab1", IN_PLACE)
    if home.name == "remote":
        output = _interrupt_remote(code, home, lines=4, labels={"sandbox:files"})
    elif home.name == "spot-checked":
        output = _interrupt_remote(code, home, lines=1, labels={"sandbox:verdicts", "sandbox:replacements"})
    else:
        output = _interrupt_without_login(code, home)
    (home / OUTPUT).write_text(output)


def _interrupt_without_login(code: Path, home: Path) -> str:
    # Since 0.5.0, very short local calls are recorded only with --resume.
    options = ["--resume"] if home.name == "local" else []
    output, errors = start_program(home, code, None, *options).communicate("die\n", TEST_TIMEOUT_S)
    assert output.count("Quote") == 2, errors
    return output


def _interrupt_remote(code: Path, home: Path, *, lines: int, labels: set[str]) -> str:
    """Stop the worker after some lines of output, and kill the program once it has tasks that require the labels."""

    def count_pending() -> int:
        tasks = root.api.call("GET", "/v1/tasks", status="pending").ok()["items"]
        return sum(labels <= set(task["requires"]["labels"]) for task in tasks)

    with tempfile.TemporaryDirectory() as scratch, Scene(Path(scratch), cold_start=True, source=code) as scene:
        root = scene.root(*ROOT_OPTIONS)
        releases.allow_code(root)
        worker = releases.start_worker(root, code, name="alice")
        with start_program(home, code, root) as program:
            scene.closing.callback(program.kill)
            output = "".join(program.stdout.readline() for _ in range(lines))
            assert output.count("\n") == lines, program.stderr.read()
            worker.process.stop()
            print(file=program.stdin, flush=True)
            until(lambda: count_pending() >= 2, "the tasks")
            program.kill()
        root.process.stop()
        shutil.move(root.data, home)
    return output
