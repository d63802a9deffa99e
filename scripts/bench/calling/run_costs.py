"""The workloads of ``costs`` on one system, with its defaults and one process per core."""

import json
import os
import sys

import costs

CORES = len(os.sched_getaffinity(0))


def main(system: str, counts: dict[str, int]) -> None:
    if system == "processes":
        from concurrent.futures import ProcessPoolExecutor

        with ProcessPoolExecutor(CORES) as pool:
            costs.run(pool.map, counts)
    elif system == "joblib":
        from joblib import Parallel, delayed

        with Parallel(CORES) as parallel:
            costs.run(lambda function, *columns: parallel(map(delayed(function), *columns)), counts)
    elif system == "dask":
        from dask.distributed import Client

        with Client(n_workers=CORES, threads_per_worker=1, dashboard_address=None) as client:
            costs.run(lambda *arguments: client.gather(client.map(*arguments, pure=False)), counts)
    elif system == "ray-pool":
        import ray
        from ray.util.multiprocessing import Pool

        ray.init(address="local", num_cpus=CORES, include_dashboard=False, log_to_driver=False)
        with Pool(CORES) as pool:
            costs.run(lambda function, *columns: pool.starmap(function, list(zip(*columns, strict=True))), counts)
    else:
        import swarm

        with swarm.ProcessPoolExecutor() if system == "drop-in" else swarm.Pool() as pool:
            costs.run(pool.map, counts)


if __name__ == "__main__":
    main(sys.argv[1], json.loads(sys.argv[2]))
