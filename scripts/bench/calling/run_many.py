"""A plain ``map`` of calls that sleep for a second. It prints when and where each one ran, as JSON."""

import json
import multiprocessing
import socket
import sys
import time


def sleep(number: int) -> tuple[int, str, float, float]:
    started_at = time.time()
    time.sleep(1)
    return number, socket.gethostname(), started_at, time.time()


if __name__ == "__main__":
    with multiprocessing.Pool() as pool:
        print(json.dumps(pool.map(sleep, range(int(sys.argv[1])))))
