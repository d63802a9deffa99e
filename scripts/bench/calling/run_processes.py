"""A workload on ``ProcessPoolExecutor``, with one process per core."""

from concurrent.futures import ProcessPoolExecutor
from functools import partial

import workloads

if __name__ == "__main__":
    with ProcessPoolExecutor() as pool:
        workloads.run(
            lambda *arguments: pool.submit(workloads.compute, *arguments).result(),
            partial(pool.map, workloads.compute),
        )
