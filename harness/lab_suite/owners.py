"""Scenarios in which an owner limits a worker, or takes the machine back. Everything is measured from outside."""

from __future__ import annotations

import base64
import contextlib
import os
import random
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import psutil

from harness.cpu_time import read_cpu_time
from harness.lab_suite.code_lab import INTERFACES, CodeLab, Program, Worker
from harness.package_index import IndexServer, list_files, write_files
from harness.scene import Scene, until

MB = 1_000_000
TOLERANCE = 1.2
MAX_FREE_S = 5.0
_IMPORTER = """import sys
sys.path.append("site-packages")
import {name}
from lab import open_executor, report

def get_version(_):
    return {name}.VERSION

if __name__ == "__main__":
    with open_executor() as executor:
        report(value=list(executor.map(get_version, range(4))))
"""


def start_importer(lab: CodeLab, interface: str, name: str, data: str = "") -> Program:
    """Publish a package with some data, and start a program that needs it."""
    files = {f"{name}/data{start}": data[start : start + MB] for start in range(0, len(data), MB)}
    lab.index.add(name, "1.0", extra_files=files)
    write_files(lab.project / "site-packages", list_files(name, "1.0", extra_files=files))
    (lab.project / f"use_{name}.py").write_text(_IMPORTER.format(name=name))
    return lab.start_program(interface, "alice", f"use_{name}.py")


def generate_text(compressed_bytes: int) -> str:
    return base64.b64encode(random.Random(0).randbytes(compressed_bytes)).decode()


def control(worker: Worker, *arguments: str) -> str:
    """Run a command of ``swarm-worker`` as the owner, and return its output."""
    name = f"control-{time.monotonic_ns()}"
    process = worker.scene.start(name, [*worker.program, *arguments, "--data", str(worker.data)])
    assert process.wait(60) == 0, process.tail()
    return process.out.read_text()


def list_guests(worker: Worker) -> list[psutil.Process]:
    return list(psutil.Process(worker.process.pid).children(recursive=True))


def has_guest(worker: Worker, name: str) -> bool:
    with contextlib.suppress(psutil.NoSuchProcess):
        return any(process.name() == name for process in list_guests(worker))
    return False


def is_alive(process: psutil.Process) -> bool:
    with contextlib.suppress(psutil.NoSuchProcess):
        return bool(process.status() != psutil.STATUS_ZOMBIE)
    return False


def measure_disk(directory: Path) -> int:
    return int(subprocess.run(["du", "-sB1", directory], capture_output=True, check=False).stdout.split()[0])


@contextlib.contextmanager
def sample_disk(directory: Path) -> Iterator[list[int]]:
    sizes: list[int] = []
    done = threading.Event()

    def sample() -> None:
        while not done.wait(0.01):
            sizes.append(measure_disk(directory))

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield sizes
    finally:
        done.set()
        thread.join()


def expect_message(program: Program, text: str) -> None:
    until(lambda: text in " ".join(program.process.log.read_text().split()), f"a message with {text!r}")
    program.process.kill()


def check_cores(lab: CodeLab, interface: str, worker: Worker) -> float:
    program = lab.start_program(interface, "alice", "guest.py", "burn", 7)
    until(lambda: len(list_guests(worker)) >= 7, "the call's processes")
    before, started_at = read_cpu_time(worker.process.pid), time.monotonic()
    time.sleep(5)
    after = read_cpu_time(worker.process.pid)
    cores = after.count_living_since(before) / (time.monotonic() - started_at)
    # On a busy machine, the time alone would prove nothing.
    assert len({cpu for pid in after.by_pid for cpu in os.sched_getaffinity(pid)}) == 1
    assert program.finish()[0]["value"] == "1"
    return cores


def check_limits(scene: Scene, interface: str) -> dict[str, float]:
    """Check limits of one core, 20 MB of traffic, 2 MB/s and 50 MB of disk against jobs that need more."""
    lab = CodeLab(scene)
    server = scene.closing.enter_context(IndexServer(lab.index))
    limits = ("--cores", "1", "--max-disk", "50MB")
    unmetered = lab.start_worker("cellar", *limits)
    with sample_disk(unmetered.data) as input_sizes:
        for _ in range(3):
            assert lab.start_program(interface, "alice", "guest.py", "measure", 40 * MB).finish()[0]["value"] == 40 * MB
    unmetered.process.stop()

    worker = lab.start_worker(
        "attic", *limits, "--monthly-traffic=20MB", "--bandwidth=2MB/s", wait=True, **server.environment
    )
    cores = check_cores(lab, interface, worker)
    with sample_disk(worker.data) as package_sizes:
        expect_message(start_importer(lab, interface, "bulky", "0" * 150 * MB), "--max-disk of 50,000,000")
    expect_message(lab.start_program(interface, "alice", "guest.py", "measure", 30 * MB), "monthly traffic cap")
    program = start_importer(lab, interface, "heavy", generate_text(35 * MB))
    until(lambda: server.sent_bytes > 3 * MB, "the download")
    sent_bytes, started_at = server.sent_bytes, time.monotonic()
    time.sleep(5)
    rate = (server.sent_bytes - sent_bytes) / (time.monotonic() - started_at)
    expect_message(program, "monthly traffic cap of 20 MB")
    shares = {
        "cores": cores,
        "disk with inputs": max(input_sizes) / (50 * MB),
        "disk with packages": max(package_sizes) / (50 * MB),
        "traffic": server.sent_bytes / (20 * MB),
        "bandwidth": rate / (2 * MB),
    }
    assert max(shares.values()) <= TOLERANCE, shares
    return {f"{name}, as a fraction of the limit": share for name, share in shares.items()}


def check_freeing(scene: Scene, interface: str) -> dict[str, float]:
    """Check that ``pause --now`` ends an idle process and a long call, which finishes on another worker."""
    lab = CodeLab(scene)
    granted = scene.directory / "granted"
    granted.mkdir()
    worker = lab.start_worker("attic")
    lab.start_program(interface, "bob", "guest.py", "measure", 1).finish()
    program = lab.start_program(interface, "alice", "guest.py", "wait_for", granted)
    until(lambda: has_guest(worker, "sleep"), "the call to start")
    other = lab.start_worker("cellar", "--grant", str(granted))
    assert "wait_for()" in control(worker, "status")
    guests = list_guests(worker)
    started_at = time.monotonic()
    control(worker, "pause", "--now")
    took_s = time.monotonic() - started_at
    assert not list(filter(is_alive, guests + list_guests(worker)))
    assert took_s < MAX_FREE_S, took_s
    program.finish()
    (completed,) = until(lambda: other.process.events("task_completed"), "the other worker's result")
    assert lab.root.api.task(completed["task_id"]).get("attempts", 0) <= 1
    return {"from the start of the command until it has confirmed that no process remains, s": took_s}


#: Each raises ``AssertionError`` if it misses a goal, and otherwise returns its figures.
SCENARIOS: dict[str, Callable[[Scene], dict[str, float]]] = {
    f"{name}-{interface.split()[-1].lower()}": partial(check, interface=interface)
    for name, check in (("limits", check_limits), ("freeing", check_freeing))
    for interface in INTERFACES
}
