"""A workload on the local swarm, with the pool's defaults."""

import os
from functools import partial

import workloads

import swarm


@swarm.task
def compute(number: int, steps: int) -> int:
    return workloads.compute(number, steps)


if __name__ == "__main__":
    buffersize = int(os.environ.get("BENCH_BUFFERSIZE", "0")) or None
    with swarm.Pool() as pool:
        workloads.run(
            lambda *arguments: pool.submit(compute, *arguments).result(),
            partial(pool.map, compute, buffersize=buffersize),
        )
