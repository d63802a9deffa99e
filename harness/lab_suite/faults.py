"""Scenarios in which one of four workers is broken, or some inputs are bad. Each job has a requester of its own."""

from __future__ import annotations

import itertools
import logging
import logging.handlers
import os
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import wait
from contextlib import contextmanager
from functools import partial
from typing import Any

import swarm
from harness.lab_suite import faults_calls
from harness.lab_suite.faults_calls import DATA_FILE, MODULE, square, validate, validate_twice, work, work_twice
from harness.lab_suite.sharing import open_pool
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT, Root, Scene, Worker, run, until
from rendezvous.ledger.policy.faults import MAX_PROBE_INTERVAL_S
from swarm.wire.workers import FUNCTION_FAILS

BROKEN = "attic"
NAMES = (BROKEN, "second", "third", "fourth")
#: A part of the error that each fault causes.
ERRORS = {"module": "ModuleNotFoundError", "file": "FileNotFoundError", "disk": "input_too_large"}
#: The number of calls that a broken worker may fail if an exception is final.
MAX_FAILED = 5
BAD_SHARE = 0.05
INPUT_BYTES = 3_000_000
SMALL_DISK = ("--max-disk", "2MB")
OPTIONS = ("--tasks", faults_calls.__name__, "--processes", "1")


class BrokenWorkerLab:
    """A root and four workers, one of which can be broken."""

    def __init__(self, scene: Scene) -> None:
        self.scene = scene
        self.root = scene.root()
        self.input = scene.directory / "input.bin"
        self.input.write_bytes(os.urandom(INPUT_BYTES))
        self._numbers = itertools.count()
        workers = [self._start_worker(name) for name in NAMES]
        for worker in workers:
            worker.wait_listed()
        self.broken = workers[0]

    def _start_worker(self, name: str) -> Worker:
        machine = self.scene.directory / name
        machine.mkdir()
        (machine / DATA_FILE).touch()
        (machine / f"{MODULE}.py").touch()
        env = {"PYTHONPATH": str(PROJECT), "LAB_MACHINE": str(machine)}
        return self.scene.worker(self.root, *OPTIONS, "--name", name, name=name, env=env, wait=False)

    def set_fault(self, fault: str, *, is_broken: bool) -> None:
        """Break the worker or repair it."""
        path = self.scene.directory / BROKEN / (DATA_FILE if fault == "file" else f"{MODULE}.py")
        if fault == "disk":
            self.restart_worker(*(SMALL_DISK if is_broken else ()))
        elif is_broken:
            path.unlink(missing_ok=True)
        else:
            path.touch()

    def restart_worker(self, *options: str) -> None:
        self.broken.process.stop()
        self.broken.options = [*OPTIONS, "--name", BROKEN, *options]
        self.broken.start()
        until(lambda: (self.broken.listing() or {}).get("status") == "ready", "the worker's return")

    @contextmanager
    def open_pool(self, **options: Any) -> Iterator[tuple[swarm.Pool, list[logging.LogRecord]]]:
        """Yield a new requester's pool, and a list that collects its warnings."""
        handler = logging.handlers.BufferingHandler(capacity=1000)
        handler.setLevel(logging.WARNING)
        logging.getLogger("swarm.pool").addHandler(handler)
        try:
            with open_pool(self.root, f"requester-{next(self._numbers)}", **options) as pool:
                yield pool, handler.buffer
        finally:
            logging.getLogger("swarm.pool").removeHandler(handler)

    def run_cli(self, *arguments: str) -> str:
        """Run ``swarm``, and return its output and its warnings as one line."""
        result = run("swarm", *arguments, env={"SWARM_PROFILE": str(self.scene.directory / "profile.json")})
        return " ".join((result.stdout + result.stderr).split())

    def list_alerts(self) -> list[str]:
        alerts = self.root.api.call("GET", "/v1/alerts").ok()["items"]
        return [alert["message"] for alert in alerts if alert["code"] == FUNCTION_FAILS]


def count_quarantines(root: Root) -> int:
    """Return the number of times that any worker has been blamed."""
    return sum(act["act"] == "quarantined" for act in root.api.call("GET", "/v1/admin/acts").ok()["items"])


def check_broken_worker(lab: BrokenWorkerLab, fault: str, function: Any, *, calls: int = 100) -> dict[str, float]:
    """Check that a broken worker costs few calls, that everyone is told, and that it returns once it is repaired."""
    lab.set_fault(fault, is_broken=True)
    with lab.open_pool() as (pool, warnings):
        call = partial(pool.submit, function, fault, pool.put(lab.input) if fault == "disk" else None)
        futures = [call() for _ in range(calls)]
        assert not wait(futures, TEST_TIMEOUT_S + calls).not_done, "the calls did not finish"
        errors = [error for future in futures if (error := future.exception()) is not None]
        assert len(errors) <= (MAX_FAILED if function is work and fault == "file" else 0), errors

        until(lab.list_alerts, "the alert")
        reports = {
            "the pool": "\n".join(record.getMessage() for record in warnings),
            "the alert": "\n".join(lab.list_alerts()),
            "swarm show": lab.run_cli("show", str(pool.job)),
        }
        if errors:
            assert isinstance(errors[0], swarm.TaskError)
            reports["swarm why"] = lab.run_cli("why", errors[0].task)
        for reader, text in reports.items():
            assert text.count(f"worker {BROKEN} fails calls of {faults_calls.__name__}.{function.__name__}()") == 1, (
                reader,
                text,
            )
            assert ERRORS[fault] in text, (reader, text)
        events = until(partial(lab.broken.process.events, "function_fails"), "the worker's warning")
        assert ERRORS[fault] in events[-1]["reason"]

        lab.set_fault(fault, is_broken=False)
        repaired_at = time.monotonic()

        def has_returned() -> bool:
            return BROKEN in [future.result(TEST_TIMEOUT_S) for future in [call() for _ in range(2 * len(NAMES))]]

        until(has_returned, "a result from the repaired worker", within_s=MAX_PROBE_INTERVAL_S + TEST_TIMEOUT_S)
        returned_s = time.monotonic() - repaired_at
        until(lambda: not lab.list_alerts(), "the end of the alert")
    name = f"{fault}, {function.__name__}"
    return {f"{name}: failed calls": len(errors), f"{name}: time from the repair to a result, s": returned_s}


def check_bad_inputs(lab: BrokenWorkerLab, function: Any, bad: Sequence[int], *, calls: int = 100) -> dict[str, float]:
    """Check that inputs which raise everywhere blame nobody, and run no more often than their attempts allow."""
    quarantines = count_quarantines(lab.root)
    journal = lab.scene.directory / "journal"
    journal.write_text("")
    with lab.open_pool() as (pool, warnings):
        futures = [pool.submit(function, str(journal), number, number in bad) for number in range(calls)]
        failed = [number for number, future in enumerate(futures) if future.exception(TEST_TIMEOUT_S)]
    runs = Counter(map(int, journal.read_text().split()))
    assert failed == list(bad), failed
    assert max(runs.values()) == (2 if function is validate_twice else 1), runs
    assert (warnings, count_quarantines(lab.root)) == ([], quarantines), warnings
    return {f"{function.__name__}, bad inputs in steps of {bad[1] - bad[0]}: runs of {calls} calls": runs.total()}


def check_spot_checked_job(lab: BrokenWorkerLab, *, calls: int = 60) -> dict[str, float]:
    """Check that a worker which only raises exceptions fails no call of a spot-checked job."""
    lab.set_fault("file", is_broken=True)
    with lab.open_pool(acceptance="spot-check") as (pool, _):
        futures = [pool.submit(square, number) for number in range(calls)]
        assert [future.result(TEST_TIMEOUT_S) for future in futures] == [number**2 for number in range(calls)]
        assert f"worker {BROKEN} fails calls of" in lab.run_cli("show", str(pool.job))
    return {"spot checks: correct results": calls}


def run_broken_worker(scene: Scene) -> dict[str, float]:
    """Try each fault, by default and with two attempts."""
    lab = BrokenWorkerLab(scene)
    figures = {}
    for fault, function in itertools.product(ERRORS, (work, work_twice)):
        if fault == "module":
            lab.restart_worker()  # its process may have imported the module
        figures |= check_broken_worker(lab, fault, function)
    return figures | check_spot_checked_job(lab)


def run_bad_inputs(scene: Scene) -> dict[str, float]:
    """Try bad inputs that are spread out, and ones that follow each other."""
    lab = BrokenWorkerLab(scene)
    figures = {}
    step = round(1 / BAD_SHARE)
    for function, bad in itertools.product((validate, validate_twice), (range(0, 100, step), range(40, 45))):
        figures |= check_bad_inputs(lab, function, bad)
    return figures


SCENARIOS: dict[str, Callable[[Scene], dict[str, float]]] = {
    "broken-worker": run_broken_worker,
    "bad-inputs": run_bad_inputs,
}
