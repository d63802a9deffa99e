"""What ``scripts/soak`` calls growth: a slow leak is found among noise, and what only comes and goes isn't one."""

from __future__ import annotations

import os
import random
import sqlite3
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from scripts.growth import Look, faster, look_at, stored_in, trend


def looks(memory_mb: Callable[[int], float], *, count: int = 60) -> list[Look]:
    """Looks ten seconds apart."""
    return [Look(at_s=10.0 * n, memory_mb=memory_mb(n), threads=12, descriptors=40 + n % 3) for n in range(count)]


def test_a_slow_leak_is_found_among_noise_and_single_peaks() -> None:
    rng = random.Random(1)
    leaking = trend(looks(lambda n: 150 + 0.1 * n + rng.uniform(-1, 1) + 40 * (n % 20 == 0)), "memory_mb")

    assert leaking.grew
    assert leaking.per_hour == pytest.approx(36, abs=4)


def test_what_only_comes_and_goes_is_no_growth() -> None:
    rng = random.Random(1)
    still = looks(lambda n: 150 + rng.uniform(-1, 1) + 40 * (n % 20 == 0))

    assert not any(trend(still, what).grew for what in ("memory_mb", "threads", "descriptors"))


def test_rows_may_grow_with_the_tasks_and_no_faster() -> None:
    stored = [
        (1_000, {"tasks": 1_000, "leases": 50}),
        (2_000, {"tasks": 2_000, "leases": 60}),
        (4_000, {"tasks": 4_000, "leases": 900}),
    ]

    assert set(faster(stored)) == {"leases"}


def test_this_programs_threads_files_and_rows_are_counted(tmp_path: Path) -> None:
    before = look_at(os.getpid(), at_s=0.0)
    end = threading.Event()
    thread = threading.Thread(target=end.wait)
    thread.start()
    try:
        with sqlite3.connect(tmp_path / "some.sqlite") as database:
            database.execute("CREATE TABLE things (n)")
            database.executemany("INSERT INTO things VALUES (?)", [(n,) for n in range(7)])
        database.close()
        after = look_at(os.getpid(), at_s=1.0)
    finally:
        end.set()
        thread.join()

    assert after.threads > before.threads
    assert stored_in(tmp_path)["things"] == 7
    assert stored_in(tmp_path)["files"] == 1
