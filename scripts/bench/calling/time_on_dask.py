"""Print the time of a program on a warm Dask cluster of eight processes. It gets the address as its last argument."""

import json
import subprocess
import sys
import time

from dask.distributed import LocalCluster

if __name__ == "__main__":
    with LocalCluster(n_workers=8, threads_per_worker=1, dashboard_address=None) as cluster:
        for _ in range(2):
            started_at = time.monotonic()
            output = subprocess.check_output([sys.executable, *sys.argv[1:], cluster.scheduler_address], text=True)
            took_s = time.monotonic() - started_at
    print(json.dumps([took_s, output]))
