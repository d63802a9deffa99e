"""Recorder of groups, a replaced call, a checkpoint, and the commands and the journal of ``swarm each``.

``scripts/dev/old_data --calls`` calls ``record``. The result has the data directories of the root and the worker, and
the user's project and journal. The jobs ``chunks`` and ``detached`` have not started, and the worker was killed during
the job ``checkpoint``.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from harness.package_index import Index, list_files, write_files
from harness.patience import TEST_TIMEOUT_S
from harness.scene import Root, Scene, command, until
from harness.tied import tied
from swarm.system.process.retention import name_entry
from tests.upgrade import calls_program, releases
from tests.upgrade.store_functions import ROOT_OPTIONS, WORKER_OPTIONS, find_job, move_data

PROGRAM: Final = "calls_program.py"
PRICES: Final = {"in/assam.txt": "3\n", "in/ceylon.txt": "4\n", "in/mate.txt": "0\n"}
#: A journal has the times of a command's programs, so this one has only the shell's own commands.
_LINE: Final = 'read price < {} && test "$price" -gt 0 && echo $((2 * price)) > %s/{/} && echo {/.}'
_JOURNALS: Final = ".cache/task-swarm/each"
#: Only the finished jobs have used these, and some have paths of the recording machine.
_OMITTED: Final = ("index", "site", ".cache/uv", ".cache/task-swarm/jobs", ".cache/task-swarm/locks")


def build_each_arguments(name: str) -> list[str]:
    """Return the arguments for a job, which saves its outputs in a directory of the same name."""
    return ["each", _LINE % name, *PRICES, "--files", name, "--name", name]


def run_in_project(home: Path, source: Path, root: Root, *argv: str, code: int = 0) -> subprocess.CompletedProcess[str]:
    """Run ``swarm`` or a Python script with the release in ``source``, and check its exit code."""
    program = command("swarm") if argv[0] == "swarm" else [sys.executable, argv[0]]
    environment = releases.build_environment(home, source, root)
    environment |= {"PATH": str(home / "bin"), "PYTHONPATH": f"{source}:{home}/site"}
    environment["UV_DEFAULT_INDEX"] = (home / "index").as_uri()
    done = subprocess.run(
        tied([*program, *argv[1:]]),
        cwd=home / "project",
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TEST_TIMEOUT_S,
        check=False,
    )
    assert done.returncode == code, done.stderr
    return done


def restore_project(home: Path) -> None:
    """Give the extracted files their exact times, and the journal the name for the project's new path."""
    for path, modified_ns in json.loads((home / "times.json").read_text()).items():
        os.utime(home / path, ns=(modified_ns, modified_ns))
    (journal,) = (home / _JOURNALS).iterdir()
    journal.rename(journal.with_name(name_entry(os.path.realpath(home / "project"))))


def _publish_theme(home: Path, index: Index) -> None:
    """Install a plugin that no module imports, so that the pool learns of it only from the first call."""
    plugin = {"theme-1.0.dist-info/entry_points.txt": f"[{calls_program.THEME_GROUP}]\ndark = theme"}
    index.add("theme", "1.0", extra_files=plugin)
    write_files(home / "site", list_files("theme", "1.0", extra_files=plugin))


def record(code: Path, home: Path, *root_options: str) -> None:
    """Fill ``home`` by running the release in ``code``."""
    project = home / "project"
    write_files(project, PRICES)
    program = shutil.copy(calls_program.__file__, project / PROGRAM)
    with tempfile.TemporaryDirectory() as scratch, Scene(Path(scratch), cold_start=True, source=code) as scene:
        index = Index(home / "index")
        _publish_theme(home, index)
        root = scene.root(*ROOT_OPTIONS, *root_options)
        environment = {**index.environment, "PYTHONDONTWRITEBYTECODE": "1"}
        worker = scene.worker(
            root, *WORKER_OPTIONS, "--tasks", str(program), "--accept-code", name="alice", env=environment
        )
        run_in_project(home, code, root, PROGRAM, "groups")
        releases.allow_code(root, *root_options, name=find_job(root, "groups")["owner"])
        run_in_project(home, code, root, PROGRAM, "replaced")
        run_in_project(home, code, root, "swarm", *build_each_arguments("attached"), code=4)

        run_in_project(home, code, root, PROGRAM, "checkpoint")
        (task,) = root.api.tasks_of(find_job(root, "checkpoint")["id"])
        until(lambda: list(worker.data.glob("checkpoints/*/files/started")), "the checkpoint")
        until(lambda: any(event["move"] == "renewed" for event in root.api.history(task["id"])), "a renewal")
        worker.kill()

        run_in_project(home, code, root, PROGRAM, "chunks")
        run_in_project(home, code, root, "swarm", *build_each_arguments("detached"), "--detach")
        move_data(root, worker, home)
    for directory in _OMITTED:
        shutil.rmtree(home / directory)
    times = {str(path.relative_to(home)): path.stat().st_mtime_ns for path in project.rglob("*")}
    (home / "times.json").write_text(json.dumps(times))
