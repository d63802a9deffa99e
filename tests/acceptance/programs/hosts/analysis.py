"""Print the name and the GPUs of each host, once calls have run on as many as the variable HOSTS says."""

import multiprocessing
import os
import time
from pathlib import Path


def describe_host(_):
    time.sleep(0.5)
    devices = len(list(Path("/dev").glob("nvidia*")))
    return f"{os.uname().nodename}: GPUs {os.getenv('CUDA_VISIBLE_DEVICES')} of {devices}"


if __name__ == "__main__":
    hosts = set()
    with multiprocessing.Pool() as pool:
        while len(hosts) < int(os.getenv("HOSTS", "1")):
            hosts.update(pool.map(describe_host, range(8), 1))
    print(*sorted(hosts), sep="\n")
