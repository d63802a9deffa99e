"""Scenarios in which one job's results would fill the root's disk."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from harness.lab_suite.code_lab import DROP_IN, POOL, CodeLab, Program
from harness.scene import Scene, until

MB = 1_000_000
WITHIN_S = 120.0


def measure_blocks(data: Path) -> int:
    return int(subprocess.run(["du", "-sb", data / "blocks"], capture_output=True, check=False).stdout.split()[0])


def fill_store(lab: CodeLab, interface: str, calls: int, size_bytes: int, **variables: str) -> tuple[Program, float]:
    """Start a job that must pause. Return its program, and the time that another requester's program then takes."""
    program = lab.start_program(interface, "alice", "results.py", calls, size_bytes, **variables)
    process = program.process
    until(
        lambda: "paused until there is room" in process.log.read_text(), "a pause", within_s=WITHIN_S, guard=[process]
    )
    started_at = time.monotonic()
    assert len(lab.start_program(interface, "bob", "results.py", 20, 50_000).finish(WITHIN_S)) == 20
    assert len(program.read_reports()) < calls
    assert not any(worker.get("stall") for worker in lab.root.api.workers())
    return program, time.monotonic() - started_at


def delete_jobs(lab: CodeLab, owner: str | None = None) -> None:
    """Delete the jobs that have finished."""
    for job in lab.root.api.call("GET", "/v1/jobs").ok()["items"]:
        if job["done"] and owner in (None, job["owner"]):
            lab.root.api.call("DELETE", f"/v1/jobs/{job['id']}").ok()


def check_full_root(interface: str, scene: Scene) -> dict[str, float]:
    """Check that others continue, that the job resumes when there is room, and that deletion frees every disk."""
    lab = CodeLab(scene, "--max-disk", "150MB")
    workers = [lab.start_worker(name, "--processes", "1") for name in ("attic", "basement")]
    lab.start_program(interface, "bob", "results.py", 3, 30 * MB).finish(WITHIN_S)
    program, beside_small_s = fill_store(lab, interface, 160, MB // 2)
    delete_jobs(lab)
    assert len(program.finish(WITHIN_S)) == 160

    program, beside_large_s = fill_store(lab, interface, 12, 20 * MB)
    program.process.kill()
    for job in lab.root.api.call("GET", "/v1/jobs").ok()["items"]:
        lab.root.api.call("POST", f"/v1/jobs/{job['id']}/cancel").ok()
    delete_jobs(lab)
    deleted_at = time.monotonic()
    directories = [lab.root.data, *(worker.data for worker in workers)]
    until(lambda: max(map(measure_blocks, directories)) < 5 * MB, "empty stores", within_s=WITHIN_S)
    return {
        "another requester's program, beside results of 0.5 MB, s": beside_small_s,
        "another requester's program, beside results of 20 MB, s": beside_large_s,
        "until the root and the workers have dropped the deleted jobs, s": time.monotonic() - deleted_at,
        "left in their stores, MB": sum(map(measure_blocks, directories)) / MB,
    }


#: Each raises ``AssertionError`` if it misses a goal, and otherwise returns its figures.
SCENARIOS: dict[str, Callable[[Scene], dict[str, float]]] = {
    "full-root-pool": partial(check_full_root, POOL),
    "full-root-drop-in": partial(check_full_root, DROP_IN),
}
