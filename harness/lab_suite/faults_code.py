"""Scenarios in which sent code reads a directory that one worker has not granted, or a file that none has."""

from __future__ import annotations

import contextlib
import errno
import os
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path

from harness.lab_suite.code_lab import DROP_IN, INTERFACES, POOL, CodeLab, Program
from harness.lab_suite.faults import BROKEN, MAX_FAILED, count_quarantines
from harness.patience import TEST_TIMEOUT_S
from harness.scene import Scene, until

#: The calls that may fail, by interface and style. A pool's ``map`` raises at the first, so it cannot count them.
GOALS = {(DROP_IN, "map"): 0, (DROP_IN, "submit"): 0, (POOL, "submit"): MAX_FAILED, (POOL, "twice"): 0}
MAX_RAISE_S = 10.0
BUSY_S = 300.0

Case = tuple[str, str]


def start_workers(lab: CodeLab, *, healthy: int = 3) -> Path:
    """Start one broken worker and some healthy ones, and return a file that only those can read."""
    file = lab.scene.directory / "genomes/reference.txt"
    file.parent.mkdir()
    file.touch()
    options = ("--processes", "1", "--grant", str(file.parent), "--label", "healthy")
    workers = [lab.start_worker(f"healthy-{number}", *options, wait=False) for number in range(healthy)]
    lab.start_worker(BROKEN, "--processes", "1")
    for worker in workers:
        worker.wait_listed()
    return file


def _start(lab: CodeLab, interface: str, style: str, file: Path, calls: int) -> Program:
    return lab.start_program(interface, f"{style}-{INTERFACES.index(interface)}", "align.py", file, calls, style)


def _count_failed(program: Program, interface: str, style: str) -> dict[str, float]:
    (report,) = program.finish(TEST_TIMEOUT_S)
    assert report["failed"] <= GOALS[interface, style], (interface, style, report)
    return {f"{interface}, {style}: failed calls": report["failed"]}


@contextlib.contextmanager
def _occupy_workers(lab: CodeLab, granted: Path, count: int) -> Iterator[None]:
    """Keep a call running on each healthy worker.

    An active task does not prove that, because a worker releases it if its environment is slow to build. Each call
    therefore reads a named pipe, which can be opened for writing only once the call has started.
    """
    pipes = [granted / f"pipe-{number}" for number in range(count)]
    for pipe in pipes:
        os.mkfifo(pipe)
    neighbour = lab.start_program(POOL, "neighbour", "occupy.py", "healthy", *pipes).process
    with contextlib.ExitStack() as stack:
        for pipe in pipes:
            stack.callback(os.close, until(partial(_open_if_read, pipe), "a long call", guard=[neighbour]))
        yield


def _open_if_read(pipe: Path) -> int | None:
    try:
        return os.open(pipe, os.O_WRONLY | os.O_NONBLOCK)
    except OSError as exc:
        if exc.errno != errno.ENXIO:
            raise
        return None


def check_busy_workers(
    lab: CodeLab, *, healthy: int = 3, calls: int = 60, busy_s: float = BUSY_S, cases: Iterable[Case] = GOALS
) -> dict[str, float]:
    """Check that calls wait for healthy workers that are busy, and that a drop-in shows the exception meanwhile."""
    file = start_workers(lab, healthy=healthy)
    with _occupy_workers(lab, file.parent, healthy):
        free_at = time.monotonic() + busy_s
        programs = {case: _start(lab, *case, file, calls) for case in cases}
        drop_in = programs[DROP_IN, "map"].process
        notice = f"A call failed on worker {BROKEN}: FileNotFoundError"
        until(lambda: notice in drop_in.log.read_text(), "the exception", guard=[drop_in])
        time.sleep(max(0.0, free_at - time.monotonic()))
    figures = {}
    for case, program in programs.items():
        figures |= _count_failed(program, *case)
    assert drop_in.log.read_text().count(notice) == 1, drop_in.tail()
    return figures


def run_idle_workers(scene: Scene) -> dict[str, float]:
    """Check that a harmless function does not hide a broken worker."""
    lab = CodeLab(scene)
    file = start_workers(lab)
    figures = {}
    for case in GOALS:
        figures |= _count_failed(_start(lab, *case, file, 100), *case)
    return figures


def run_failing_function(scene: Scene) -> dict[str, float]:
    """Check that a function which fails everywhere raises soon, and that nobody is blamed."""
    lab = CodeLab(scene)
    missing = start_workers(lab).with_name("missing.txt")
    figures = {}
    for interface in INTERFACES:
        (report,) = _start(lab, interface, "map", missing, 100).finish()
        figures[f"{interface}: time until map raises, s"] = report["raised_s"]
    assert not count_quarantines(lab.root)
    assert max(figures.values()) <= MAX_RAISE_S, figures
    return figures


SCENARIOS: dict[str, Callable[[Scene], dict[str, float]]] = {
    "broken-beside-idle": run_idle_workers,
    "broken-beside-busy": lambda scene: check_busy_workers(CodeLab(scene)),
    "fails-everywhere": run_failing_function,
}
