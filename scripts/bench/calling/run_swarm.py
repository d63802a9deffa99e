"""A workload on the local swarm or that of the login, with the pool's defaults."""

import os
import sys
from functools import partial

import values
import workloads

import swarm


@swarm.task
def compute(number: int, steps: int) -> int:
    return workloads.compute(number, steps)


@swarm.task
def exchange(number: int, value: bytes, result_bytes: int) -> bytes:
    return values.exchange(number, value, result_bytes)


if __name__ == "__main__":
    buffersize = int(os.environ.get("BENCH_BUFFERSIZE", "0")) or None
    with swarm.Pool() as pool:
        if sys.argv[1] == "values":
            values.run(lambda calls: pool.map(exchange, *zip(*calls, strict=True)))
        else:
            workloads.run(
                lambda *arguments: pool.submit(compute, *arguments).result(),
                partial(pool.map, compute, buffersize=buffersize),
            )
