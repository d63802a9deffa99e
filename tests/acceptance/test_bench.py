"""Smoke tests for the benchmarks of tasks and function calls."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT
from harness.tied import tied

pytestmark = pytest.mark.exhaustive

#: The run takes half a minute on an idle two-core machine.
RUN_S = 3 * TEST_TIMEOUT_S


def test_benchmark_compares_swarm_with_dramatiq() -> None:
    options = ("--rounds", "1", "--tasks", "100", "--batched-tasks", "500", "--workers", "1", "--skip", "idle")
    result = subprocess.run(
        tied([sys.executable, PROJECT / "scripts" / "bench" / "e2e", *options]),
        capture_output=True,
        text=True,
        timeout=RUN_S,
        check=False,
        cwd=PROJECT,
    )
    assert result.returncode == 0, result.stderr[-3000:]
    for name in ("swarm, batched", "swarm, unbatched", "dramatiq, not persisted", "dramatiq, AOF always"):
        assert re.search(rf"^1 {name} .*/s .*p50.*p99.*µs per task", result.stdout, re.MULTILINE), result.stdout
    assert len(re.findall(r"^swarm, (?:un)?batched: x [0-9.]+ ", result.stdout, re.MULTILINE)) == 4, result.stdout


def test_benchmark_compares_a_pool_with_processes() -> None:
    options = ("map", "--rounds", "1", "--scale", "0.005", "--system", "swarm", "processes")
    result = subprocess.run(
        tied([sys.executable, PROJECT / "scripts" / "bench" / "functions", *options]),
        capture_output=True,
        text=True,
        timeout=RUN_S,
        check=False,
    )
    assert result.returncode == 0, result.stderr[-3000:]
    assert result.stdout.startswith("map: 100 trivial calls")
    assert re.search(r"^  processes .* [0-9.]+ \([0-9.]+–[0-9.]+\)$", result.stdout, re.MULTILINE), result.stdout
