"""A program that makes trivial calls in a pool. Usage: pools.py submit|map|multiprocessing|joblib|swarm CALLS"""

from __future__ import annotations

import multiprocessing
import sys
from concurrent.futures import Executor, ProcessPoolExecutor


def double(number: int) -> int:
    return 2 * number


def submit_all(pool: Executor, numbers: range) -> list[int]:
    futures = [pool.submit(double, number) for number in numbers]
    return [future.result() for future in futures]


def run(style: str, numbers: range) -> list[int]:
    if style == "joblib":
        import joblib

        return joblib.Parallel(n_jobs=2)(map(joblib.delayed(double), numbers))
    if style == "multiprocessing":
        with multiprocessing.Pool(2) as processes:
            return processes.map(double, numbers)
    if style == "swarm":
        import swarm

        with swarm.Pool() as pool:
            return submit_all(pool, numbers)
    with ProcessPoolExecutor(2) as pool:
        if style == "map":
            return list(pool.map(double, numbers))
        return submit_all(pool, numbers)


if __name__ == "__main__":
    calls = int(sys.argv[2])
    assert run(sys.argv[1], range(calls)) == list(range(0, 2 * calls, 2))
