"""A parameter search that prints its results as JSON. With ``--local``, it runs in this process."""

import json
import sys
import time
from concurrent.futures import as_completed

from sklearn.model_selection import ParameterGrid

import swarm

from .models import evaluate

GRID = ParameterGrid({"C": [0.3, 1, 3, 10, 30, 100], "gamma": [0.01, 0.03, 0.1, 0.3]})


def search_on_swarm():
    report = {"pool_at": time.monotonic(), "cpu_before_pool_s": time.process_time()}
    with swarm.Pool() as pool:
        futures = [pool.submit(evaluate, parameters) for parameters in GRID]
        next(as_completed(futures))
        report["first_at"] = time.monotonic()
        report["cpu_until_first_s"] = time.process_time()
        report["results"] = [future.result() for future in futures]
        report["last_at"] = time.monotonic()
        report["job"] = pool.job
    return report


if __name__ == "__main__":
    print(json.dumps({"results": list(map(evaluate, GRID))} if "--local" in sys.argv else search_on_swarm()))
