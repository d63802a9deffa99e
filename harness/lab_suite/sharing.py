"""Scenarios in which requesters share workers. Each call reports when it ran, and all processes have one clock."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Any

import swarm
from harness.lab_suite import sharing_calls
from harness.lab_suite.code_lab import INTERFACES, CodeLab
from harness.lab_suite.sharing_calls import occupy
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT, Root, Scene, run, until
from swarm.client import Client

WORKERS = ("first", "second")
PROCESSES_PER_WORKER = 2
MAX_START_S = 3.0
MIN_SHARE = 0.4
#: Alice's calls take one second. Equal numbers of calls would give Bob a fifth of the time.
BOB_CALL_S = 0.25
#: The processes of the worker that runs sent code.
CORES = 3
MAX_SLOWDOWN = 1.25
MAX_FIRST_RESULT_S = 20.0
#: One for each core, and some for the core that rotates.
MAX_LOADS_PER_JOB = CORES + 2

Call = Future[list[float]]


@contextmanager
def open_pool(root: Root, requester: str, **options: Any) -> Iterator[swarm.Pool]:
    """Yield a new requester's pool. Its remaining calls are cancelled at the end."""
    key = run("swarm-root", "keys", "add", "requester", requester, "--data", str(root.data)).stdout.strip()
    with Client(root.login_url, key) as client:
        pool = swarm.Pool(client=client, **options)
        try:
            yield pool
        finally:
            pool.shutdown(cancel_futures=True)


def add_up_time(calls: Iterable[Call], start: float, end: float) -> float:
    """Return the seconds for which finished calls ran between two times."""
    spans = (call.result() for call in calls if call.done())
    return sum(max(0.0, min(ended_at, end) - max(started_at, start)) for started_at, ended_at in spans)


def measure_start_s(pool: swarm.Pool) -> float:
    submitted_at = time.time()
    started_at, _ = pool.submit(occupy, 0.0).result(TEST_TIMEOUT_S)
    return started_at - submitted_at


def check_turns(
    scene: Scene, *, backlog: int = 10_000, probes: int = 10, window_s: float = 60.0, max_start_s: float = MAX_START_S
) -> dict[str, float]:
    """Check that Bob's calls start promptly behind Alice's backlog, and that both get half of the time."""
    root = scene.root()
    options = ("--tasks", sharing_calls.__name__, "--processes", str(PROCESSES_PER_WORKER))
    scene.workers(root, *options, names=WORKERS, env={"PYTHONPATH": str(PROJECT)})
    processes = len(WORKERS) * PROCESSES_PER_WORKER
    with open_pool(root, "alice") as alice, open_pool(root, "bob") as bob:
        alices = [alice.submit(occupy, 1.0) for _ in range(backlog)]
        until(lambda: sum(call.done() for call in alices) >= processes, "Alice's first results")
        start_s = max(measure_start_s(bob) for _ in range(probes))

        start = time.time()
        end = start + window_s
        bobs = [bob.submit(occupy, BOB_CALL_S) for _ in range(int(2 * processes * window_s / BOB_CALL_S))]
        for calls in (alices, bobs):
            _wait_for_start_after(calls, end, within_s=window_s + TEST_TIMEOUT_S)
        alice_s, bob_s = add_up_time(alices, start, end), add_up_time(bobs, start, end)
    figures = {
        "longest wait for Bob's call, s": start_s,
        "Bob's share of the used time": bob_s / (alice_s + bob_s),
        "used share of the processes' time": (alice_s + bob_s) / (processes * window_s),
    }
    assert MIN_SHARE <= bob_s / (alice_s + bob_s) <= 1 - MIN_SHARE, figures
    assert start_s <= max_start_s, figures
    return figures


def _wait_for_start_after(calls: list[Call], moment: float, *, within_s: float) -> None:
    def has_started() -> bool:
        return any(call.done() and call.result()[0] > moment for call in calls)

    until(has_started, "a call after the measurement", within_s=within_s)


def open_code_lab(scene: Scene, **options: Any) -> CodeLab:
    lab = CodeLab(scene, **options)
    # A worker with a GPU keeps only one process for each core, so every switch between jobs costs a start.
    lab.start_worker("attic", "--processes", str(CORES), CUDA_VISIBLE_DEVICES="0")
    return lab


def run_models(
    lab: CodeLab, interfaces: Sequence[str], *, load_s: float = 3.0, call_s: float = 0.2, calls: int = 150
) -> dict[str, float]:
    """Run one requester's job through each of these interfaces at once, and check their values and model loads."""
    requesters = {f"requester-{number}": interface for number, interface in enumerate(interfaces)}
    for name in requesters:
        lab.get_key(name)
    started_at = time.time()
    programs = [lab.start_program(how, name, "model.py", load_s, call_s, calls) for name, how in requesters.items()]
    jobs = [program.finish(len(programs) * TEST_TIMEOUT_S) for program in programs]
    assert all([report["number"] for report in reports] == list(range(calls)) for reports in jobs)
    figures = {
        "loads": len({report["loaded_at"] for reports in jobs for report in reports}),
        "latest first result, s": max(reports[0]["at"] for reports in jobs) - started_at,
        "time, s": max(reports[-1]["at"] for reports in jobs) - started_at,
    }
    assert figures["loads"] <= MAX_LOADS_PER_JOB * len(jobs), figures
    return figures


def check_models(scene: Scene) -> dict[str, float]:
    """Check that jobs which load a model take hardly longer together than one after another."""
    lab = open_code_lab(scene)
    figures = {}
    for interface in INTERFACES:
        run_models(lab, [interface], load_s=0.0, calls=1)  # builds the environment
        alone_s = figures[f"{interface}, alone: time, s"] = run_models(lab, [interface])["time, s"]
        for jobs in (2, 4):
            run = run_models(lab, [interface] * jobs)
            run["slowdown"] = run["time, s"] / (jobs * alone_s)
            figures |= {f"{interface}, {jobs} jobs: {label}": value for label, value in run.items()}
            assert run["slowdown"] <= MAX_SLOWDOWN, figures
            assert run["latest first result, s"] <= MAX_FIRST_RESULT_S, figures
    return figures


def run_long_calls(lab: CodeLab, interface: str, *, long_s: float = 10.0, long_calls: int = 6) -> int:
    """Check that long calls after quick ones keep to their share, and return the most that ran at once."""
    alice = lab.start_program(interface, "alice", "spans.py", 0, 1_000, 0.5)
    alice.wait_for_reports(CORES)
    bob = lab.start_program(interface, "bob", "spans.py", 200, long_calls, long_s)
    spans = bob.finish(long_calls * long_s + TEST_TIMEOUT_S)
    assert alice.process.alive, "Alice has run out of calls"
    alice.process.kill()
    with Client(lab.root.login_url, lab.get_key("alice")) as client:
        for job in client.jobs():
            lab.scene.swarm("cancel", job.id)
    most = max(sum(other["start"] <= span["start"] < other["end"] for other in spans) for span in spans)
    assert most <= math.ceil(CORES / 2), spans
    return most


def check_long_calls(scene: Scene) -> dict[str, float]:
    lab = open_code_lab(scene)
    return {f"{interface}: Bob's cores, of {CORES}": run_long_calls(lab, interface) for interface in INTERFACES}


#: Each raises ``AssertionError`` if it misses a goal, and otherwise returns its figures.
SCENARIOS: dict[str, Callable[[Scene], dict[str, float]]] = {
    "turns": check_turns,
    "models": check_models,
    "long-calls": check_long_calls,
}
