"""Recorder of a finished function job, and of one whose program and worker were killed during a call.

``scripts/dev/old_data --functions`` calls ``record``, and ``--code`` calls ``record_sent_code``. The result has the
data directories of the root and the worker, the program, its output, and the API responses about the finished job.
"""

from __future__ import annotations

import json
import shutil
import sys
import tempfile
from pathlib import Path
from typing import Any, Final

from harness.patience import TEST_TIMEOUT_S
from harness.scene import ChildProcess, Root, Scene, Worker, until
from tests.upgrade import code_program, pool_program, releases
from tests.upgrade.store_crawls import delete_machine_files

PROGRAM: Final = "pool_program.py"
CODE_PROGRAM: Final = "code_program.py"
ROOT_OPTIONS: Final = ("--p2p", "off", "--name", "example")
WORKER_OPTIONS: Final = ("--p2p", "off", "--name", "alice", "--processes", "1")
_ENVIRONMENT: Final = {"PYTHONDONTWRITEBYTECODE": "1"}


def find_job(root: Root, name: str) -> dict[str, Any]:
    """Return the oldest job with this name, or an empty dictionary."""
    jobs = [job for job in root.api.call("GET", "/v1/jobs").ok()["items"] if job.get("name") == name]
    return min(jobs, key=lambda job: job["created_at"], default={})


def _start_program(root: Root, program: Path, name: str, *arguments: str) -> ChildProcess:
    return root.scene.start(name, [sys.executable, str(program), name, *arguments], env=_ENVIRONMENT)


def _record_finished_job(root: Root, program: Path) -> None:
    finished = _start_program(root, program, "finished")
    assert finished.wait(TEST_TIMEOUT_S) == 0, root.scene.tails()
    shutil.copy(finished.out, program.with_name("output.txt"))
    job = find_job(root, "finished")["id"]
    paths = [f"/v1/jobs/{job}", f"/v1/jobs/{job}/results"]
    paths += [f"/v1/tasks/{task['id']}" for task in root.api.tasks_of(job)]
    responses = {path: root.api.call("GET", path).ok() for path in paths}
    program.with_name("responses.json").write_text(json.dumps(responses))


def _kill_when_stalled(root: Root, worker: Worker, program: ChildProcess, *, completed: int, total: int) -> None:
    def has_stalled() -> bool:
        job = find_job(root, "interrupted")
        return job.get("total") == total and job["counts"].get("completed") == completed and "active" in job["counts"]

    until(has_stalled, "a call to stall", guard=[program])
    program.kill()
    worker.kill()


def move_data(root: Root, worker: Worker, home: Path) -> None:
    root.process.stop()
    for name in ("settings.json", "options.json"):  # these have the program's path
        (worker.data / name).unlink(missing_ok=True)
    for environment in worker.data.glob("inputs/work-*"):  # these have the interpreter's path
        shutil.rmtree(environment)
    for directory in (root.data, worker.data):
        shutil.move(directory, home)
    delete_machine_files(home)


def record(code: Path, home: Path, *root_options: str) -> None:
    """Fill ``home`` by running ``pool_program`` with the release in ``code``."""
    home.mkdir()
    program = shutil.copy(pool_program.__file__, home / PROGRAM)
    with tempfile.TemporaryDirectory() as scratch, Scene(Path(scratch), cold_start=True, source=code) as scene:
        root = scene.root(*ROOT_OPTIONS, *root_options)
        options = (*WORKER_OPTIONS, "--tasks", str(program))

        worker = scene.worker(root, *options, name="alice", env=_ENVIRONMENT)
        _record_finished_job(root, program)
        worker.process.stop()

        worker = scene.worker(root, *options, name="alice", env={**_ENVIRONMENT, pool_program.STALL_VARIABLE: "1"})
        caller = _start_program(root, program, "interrupted")
        total = len(pool_program.TEXTS)
        _kill_when_stalled(root, worker, caller, completed=pool_program.CALLS_BEFORE_STALL, total=total)
        move_data(root, worker, home)


def record_sent_code(code: Path, home: Path, *root_options: str) -> None:
    """Fill ``home`` by running ``code_program`` with the release in ``code``."""
    home.mkdir()
    program = shutil.copy(code_program.__file__, home / CODE_PROGRAM)
    (home / code_program.PRICES_FILE).write_text(code_program.PRICES)
    with tempfile.TemporaryDirectory() as scratch, Scene(Path(scratch), cold_start=True, source=code) as scene:
        root = scene.root(*ROOT_OPTIONS, *root_options)
        granted = tempfile.mkdtemp(dir=scratch)
        options = (*WORKER_OPTIONS, "--tasks", str(program), "--accept-code", "--grant", granted)
        worker = scene.worker(root, *options, name="alice", env=_ENVIRONMENT)
        assert _start_program(root, program, "arrays").wait(TEST_TIMEOUT_S) == 0, scene.tails()

        releases.allow_code(root, *root_options, name=find_job(root, "arrays")["owner"])
        _record_finished_job(root, program)

        caller = _start_program(root, program, "interrupted", granted)
        total = len(code_program.TEAS)
        _kill_when_stalled(root, worker, caller, completed=code_program.CALLS_BEFORE_STALL, total=total)
        move_data(root, worker, home)
