"""Recorder of a finished function job, and of one whose program and worker were killed during a call.

``scripts/dev/old_data --functions`` calls ``record``. The result has the data directories of the root and the worker,
the program, its output, and the root's API responses about the finished job.
"""

from __future__ import annotations

import json
import shutil
import sys
import tempfile
from pathlib import Path
from typing import Any, Final

from tests.acceptance.harness import Root, Scene, until
from tests.patience import TEST_TIMEOUT_S
from tests.upgrade import pool_program
from tests.upgrade.store_crawls import delete_machine_files

PROGRAM: Final = "pool_program.py"
ROOT_OPTIONS: Final = ("--p2p", "off", "--name", "example")
WORKER_OPTIONS: Final = ("--p2p", "off", "--name", "alice", "--processes", "1")


def find_job(root: Root, name: str) -> dict[str, Any]:
    """Return the oldest job with this name, or an empty dictionary."""
    jobs = [job for job in root.api.call("GET", "/v1/jobs").ok()["items"] if job["name"] == name]
    return min(jobs, key=lambda job: job["created_at"], default={})


def _has_stalled(root: Root) -> bool:
    job = find_job(root, "interrupted")
    if job.get("total") != len(pool_program.TEXTS):
        return False
    return job["counts"].get("completed") == pool_program.CALLS_BEFORE_STALL and "active" in job["counts"]


def record(code: Path, home: Path, *root_options: str) -> None:
    """Fill ``home`` by running the release in ``code``."""
    home.mkdir()
    program = shutil.copy(pool_program.__file__, home / PROGRAM)
    with tempfile.TemporaryDirectory() as scratch, Scene(Path(scratch), cold_start=True, source=code) as scene:
        env = {"PYTHONDONTWRITEBYTECODE": "1"}
        root = scene.root(*ROOT_OPTIONS, *root_options)
        options = (*WORKER_OPTIONS, "--tasks", str(program))

        worker = scene.worker(root, *options, name="alice", env=env)
        finished = scene.start("finished", [sys.executable, str(program), "finished"], env=env)
        assert finished.wait(TEST_TIMEOUT_S) == 0, scene.tails()
        shutil.copy(finished.out, home / "output.txt")
        job = find_job(root, "finished")["id"]
        paths = [f"/v1/jobs/{job}", f"/v1/jobs/{job}/results"]
        paths += [f"/v1/tasks/{task['id']}" for task in root.api.tasks_of(job)]
        (home / "responses.json").write_text(json.dumps({path: root.api.call("GET", path).ok() for path in paths}))
        worker.process.stop()

        worker = scene.worker(root, *options, name="alice", env={**env, pool_program.STALL_VARIABLE: "1"})
        interrupted = scene.start("interrupted", [sys.executable, str(program), "interrupted"], env=env)
        until(lambda: _has_stalled(root), "a call to stall", guard=[interrupted])
        interrupted.kill()
        worker.kill()
        root.process.stop()
        (worker.data / "settings.json").unlink()  # it has the program's path
        for directory in (root.data, worker.data):
            shutil.move(directory, home)
    delete_machine_files(home)
