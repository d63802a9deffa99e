"""The workloads, which every system runs in a process of its own. This module needs only the standard library."""

from __future__ import annotations

import itertools
import json
import random
import statistics
import sys
import time
import timeit
from collections.abc import Callable, Iterable
from pathlib import Path

WARM_UP_CALLS = 20
#: The pause between single calls, so that each one finds the system idle.
PAUSE_S = 0.02


def compute(number: int, steps: int) -> int:
    """Keep one core busy for a number of steps, and return the next number."""
    for _ in range(steps):
        pass
    return number + 1


def count_steps(seconds: float) -> int:
    """Return the number of steps for which ``compute`` takes this much CPU time."""
    steps = 5_000_000
    times_s = timeit.repeat(lambda: compute(0, steps), timer=time.process_time, number=1, repeat=9)
    return int(steps * seconds / statistics.median(times_s))


def choose_uneven(count: int, steps: int) -> list[int]:
    """Return the steps of trivial calls, and of slow ones: one in 200 at random, and as many again at the end."""
    slow = {*random.Random(0).sample(range(count), count // 200), *range(count - count // 200, count)}
    return [steps if number in slow else 0 for number in range(count)]


def check(values: Iterable[int], count: int) -> None:
    for value, expected in itertools.zip_longest(values, range(1, count + 1)):
        if value != expected:
            sys.exit(f"error: expected the result {expected}, but got {value}")


def read_peak_mb() -> float:
    """Return this process's peak memory. Unlike ``ru_maxrss``, it does not include that of the parent."""
    return int(Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024 / 1e6


def run(call: Callable[[int, int], int], map_calls: Callable[[Iterable[int], Iterable[int]], Iterable[int]]) -> None:
    """Run the workload that the command line describes, and print its figures as JSON.

    Args:
        call: Calls ``compute`` once, and returns its result.
        map_calls: Calls ``compute`` for each pair of arguments, and returns the results in order.
    """
    mode, count, steps = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
    check([call(0, 0)], 1)
    figures = {"ready_at": time.time()}
    check(map_calls(range(WARM_UP_CALLS), itertools.repeat(0 if mode == "uneven" else steps)), WARM_UP_CALLS)

    def time_call(number: int) -> int:
        time.sleep(PAUSE_S)
        called_at = time.perf_counter()
        value = call(number, steps)
        latencies_s.append(time.perf_counter() - called_at)
        return value

    latencies_s: list[float] = []
    all_steps = choose_uneven(count, steps) if mode == "uneven" else itertools.repeat(steps)
    started_at = time.perf_counter()
    if mode == "single":
        check(map(time_call, range(count)), count)
        figures["median_ms"] = statistics.median(latencies_s) * 1e3
    else:
        check(map_calls(range(count), all_steps), count)
        figures["per_s"] = count / (time.perf_counter() - started_at)
    print(json.dumps({**figures, "memory_mb": read_peak_mb()}))
