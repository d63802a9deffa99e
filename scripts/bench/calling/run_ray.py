"""A workload on a local Ray cluster, with one process per core. With ``BENCH_SEPARATE``, a second node has those."""

import os
import sys
from collections.abc import Iterable

import ray
import values
import workloads
from ray.cluster_utils import Cluster

compute = ray.remote(workloads.compute)
exchange = ray.remote(values.exchange)


def map_calls(numbers: Iterable[int], steps: Iterable[int]) -> Iterable[int]:
    return ray.get([compute.remote(*pair) for pair in zip(numbers, steps, strict=False)])


if __name__ == "__main__":
    cores = len(os.sched_getaffinity(0))
    if "BENCH_SEPARATE" in os.environ:
        cluster = Cluster(initialize_head=True, head_node_args={"num_cpus": 0, "include_dashboard": False})
        cluster.add_node(num_cpus=cores)
        ray.init(address=cluster.address, log_to_driver=False)
    else:
        ray.init(address="local", num_cpus=cores, include_dashboard=False, log_to_driver=False)
    if sys.argv[1] == "values":
        values.run(lambda calls: ray.get([exchange.remote(*arguments) for arguments in calls]))
    else:
        workloads.run(lambda *arguments: ray.get(compute.remote(*arguments)), map_calls)
