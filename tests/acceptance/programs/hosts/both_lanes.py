"""Run calls until a host has finished one, and then calls with a secret until the file "stop" exists."""

import multiprocessing
import os
import time


def square(number):
    time.sleep(0.1)
    return number * number, os.getppid()


def sign(token):
    time.sleep(0.1)
    return len(token), os.getppid()


with multiprocessing.get_context("fork").Pool(2) as pool:
    parents = set()
    count = 10
    # A slow host gets calls only if enough of them are waiting, so the maps grow.
    while parents <= {os.getpid()}:
        count += 10
        results = pool.map(square, range(count))
        assert [value for value, _ in results] == [number * number for number in range(count)]
        parents.update(parent for _, parent in results)
    assert os.getpid() in parents

    token = os.environ["API_TOKEN"]
    while not os.path.exists("stop"):
        assert set(pool.map(sign, [token] * count)) == {(len(token), os.getpid())}
        count += 10
