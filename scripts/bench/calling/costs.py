"""The workloads that are measured in the CPU time of all processes too. This module needs only the standard library."""

from __future__ import annotations

import json
import os
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any

import values
import workloads
from cpu_time import read_cpu_time

SHARED_BYTES = 10**7
#: The sizes of the argument and of the result.
SIZES = {"10kB": (10_000, 8), "20kB": (20_000, 8), "1MB-in": (10**6, 8), "1MB-out": (8, 10**6)}

#: Like ``Executor.map``.
Map = Callable[..., Iterable[Any]]


def increment(number: int) -> int:
    return number + 1


def pick(array: bytes, index: int) -> int:
    return array[index]


def build_calls(workload: str, numbers: range) -> tuple[Sequence[Any], Iterable[Any]]:
    """Return the arguments of ``map``, and the expected results."""
    if workload == "items":
        return (increment, numbers), map(increment, numbers)
    count = len(numbers)
    if workload == "shared":
        array = values.build_value(numbers[0], SHARED_BYTES)
        return (pick, [array] * count, numbers), map(partial(pick, array), numbers)
    argument_bytes, result_bytes = SIZES[workload]
    columns = numbers, [values.build_value(number, argument_bytes) for number in numbers], [result_bytes] * count
    return (values.exchange, *columns), map(values.exchange, *columns)


def measure(map_calls: Map, workload: str, numbers: range) -> dict[str, float]:
    benchmark = int(os.environ["BENCH_PID"])
    arguments, expected = build_calls(workload, numbers)
    before_s = read_cpu_time(benchmark).descendants_s
    started_at = time.perf_counter()
    results = list(map_calls(*arguments))
    took_s = time.perf_counter() - started_at
    cpu_s = read_cpu_time(benchmark).descendants_s - before_s
    if not all(result == value for result, value in zip(results, expected, strict=True)):
        sys.exit(f"error: a result of {workload} is wrong")
    return {"per_s": len(numbers) / took_s, "cpu_ms": 1e3 * cpu_s / len(numbers), "memory_mb": workloads.read_peak_mb()}


def run(map_calls: Map, counts: dict[str, int]) -> None:
    """Measure the start and each workload, and print the figures as JSON."""
    benchmark = int(os.environ["BENCH_PID"])
    workloads.check(map_calls(increment, range(1)), 1)
    figures = {"start": {"cpu_ms": 1e3 * read_cpu_time(benchmark).descendants_s}}
    first = 1
    for workload, count in counts.items():
        for size in (4, count):  # the first calls start the processes
            figures[workload] = measure(map_calls, workload, range(first, first + size))
            first += size
    print(json.dumps(figures))
