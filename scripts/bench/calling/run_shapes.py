"""Whole programs of different shapes: ``run_shapes.py SHAPE SCALE SEED [DASK_ADDRESS]``.

The calls sleep. The seed changes the data, but not the output. Only a shape that needs a library imports it.
"""

import contextlib
import multiprocessing
import os
import random
import sys
import time
import types

SHAPE = sys.argv[1]
SCALE = float(sys.argv[2])
SEED = int(sys.argv[3])
DASK_ADDRESS = sys.argv[4] if len(sys.argv) > 4 else None
MEGABYTE = 10**6
TABLE = b""


class Row:
    def __init__(self, number):
        self.number = number


def scale(count):
    return max(1, round(count * SCALE))


@contextlib.contextmanager
def open_dask():
    from dask.distributed import Client

    with Client(DASK_ADDRESS) as client:
        yield types.SimpleNamespace(map=lambda function, items: client.gather(client.map(function, items, pure=False)))


def open_pool(processes=None):
    return open_dask() if DASK_ADDRESS else multiprocessing.Pool(processes)


def map_once(function, items, processes=None):
    with open_pool(processes) as pool:
        return pool.map(function, items)


def nap(seconds):
    time.sleep(seconds)
    return seconds


def make_data(_name):
    time.sleep(0.1)
    return os.urandom(MEGABYTE)


def measure_data(data):
    time.sleep(0.1)
    return len(data)


def read_file(path):
    time.sleep(0.1)
    with open(path, "rb") as file:
        return len(file.read())


def write_file(path):
    with open(path, "wb") as file:
        file.write(make_data(path))
    return path


def read_table(number):
    time.sleep(0.1)
    return len(TABLE[number : number + 9])


def run_maps():
    with open_pool() as pool:
        return [pool.map(nap, [0.005] * 16) for _ in range(scale(100))]


def run_joblib():
    from joblib import Parallel, delayed

    return [Parallel(n_jobs=-1)(delayed(nap)(0.025) for _ in range(16)) for _ in range(scale(20))]


def run_stages():
    with open_pool() as pool:
        paths = pool.map(write_file, [f"stage/{number}" for number in range(scale(40))])
        return pool.map(read_file, paths)


def run_global(pools=1):
    global TABLE  # noqa: PLW0603 -- the calls inherit it
    table = bytearray(scale(150) * MEGABYTE)
    generator = random.Random(SEED)
    for start in range(0, len(table), MEGABYTE):
        table[start : start + MEGABYTE] = generator.randbytes(MEGABYTE)
    TABLE = table
    return [map_once(read_table, range(scale(80 / pools))) for _ in range(pools)]


def run_objects():
    global TABLE  # noqa: PLW0603 -- the calls inherit it
    TABLE = [Row(SEED + number) for number in range(scale(500_000))]
    return map_once(read_table, range(scale(80)))


SHAPES = {
    "tiny": lambda: map_once(abs, range(-5, 5)),
    "long": lambda: map_once(nap, [0.1] * scale(320)),
    "maps": run_maps,
    "pools": lambda: [map_once(nap, [0.025] * 8) for _ in range(scale(30))],
    "joblib": run_joblib,
    "uneven": lambda: map_once(nap, [seconds * SCALE for seconds in (*[0.5] * 5, 4, *[0.5] * 4, 3, 2)]),
    "pieces": lambda: map_once(nap, [8 * SCALE / os.cpu_count()] * os.cpu_count()),
    "four": lambda: map_once(nap, [0.1] * scale(160), 4),
    "results": lambda: [len(data) for data in map_once(make_data, range(scale(80)))],
    "folder": lambda: map_once(read_file, [f"data/{number}" for number in range(scale(80))]),
    "stages": run_stages,
    "global": run_global,
    "globals": lambda: run_global(pools=10),
    "objects": run_objects,
    "arguments": lambda: map_once(measure_data, [os.urandom(5 * MEGABYTE) for _ in range(scale(80))]),
}

if __name__ == "__main__":
    print(SHAPES[SHAPE]())
