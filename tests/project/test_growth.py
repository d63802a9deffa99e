"""Tests for the soak script's leak detection."""

from __future__ import annotations

import random
import sqlite3
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from harness.tied import tied
from scripts.checks.growth import Sample, find_superlinear, measure_storage, sample_process, trend


def make_samples(memory_mb: Callable[[int], float], *, count: int = 60) -> list[Sample]:
    """Build samples ten seconds apart."""
    return [Sample(at_s=10.0 * n, memory_mb=memory_mb(n), threads=12, descriptors=40 + n % 3) for n in range(count)]


def test_slow_leak_is_detected_despite_noise_and_spikes() -> None:
    rng = random.Random(1)
    leaking = trend(make_samples(lambda n: 150 + 0.1 * n + rng.uniform(-1, 1) + 40 * (n % 20 == 0)), "memory_mb")

    assert leaking.grew
    assert leaking.per_hour == pytest.approx(36, abs=4)


def test_noise_and_spikes_are_not_growth() -> None:
    rng = random.Random(1)
    stable = make_samples(lambda n: 150 + rng.uniform(-1, 1) + 40 * (n % 20 == 0))

    assert not any(trend(stable, metric).grew for metric in ("memory_mb", "threads", "descriptors"))


def test_superlinear_row_growth_is_detected() -> None:
    stored = [
        (1_000, {"tasks": 1_000, "leases": 50}),
        (2_000, {"tasks": 2_000, "leases": 60}),
        (4_000, {"tasks": 4_000, "leases": 900}),
    ]

    assert set(find_superlinear(stored)) == {"leases"}


def test_threads_and_descriptors_are_counted() -> None:
    program = "import os, threading; threading.Thread(target=os.read, args=(0, 1)).start(); print(flush=True)"
    with subprocess.Popen(
        tied([sys.executable, "-c", program]), stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as child:
        child.stdout.readline()
        sample = sample_process(child.pid, at_s=0.0)
        child.communicate(b"\n")

    assert (sample.threads, sample.descriptors) == (2, 3)


def test_files_and_rows_are_counted(tmp_path: Path) -> None:
    with sqlite3.connect(tmp_path / "some.sqlite") as database:
        database.execute("CREATE TABLE things (n)")
        database.executemany("INSERT INTO things VALUES (?)", [(n,) for n in range(7)])
    database.close()

    assert measure_storage(tmp_path)["things"] == 7
    assert measure_storage(tmp_path)["files"] == 1
