"""The calls of a chunk see each other's changes to an argument that they share, but not those to an equal one."""

import functools
import multiprocessing
import random
import time

from _pace import ITEMS, pause


def add(item, seen):
    pause()
    seen.append(item)
    return sum(seen)


def draw(job):
    _, generator = job
    return generator.randrange(100)


def collect(item, seen):
    seen.append(item)
    return seen


def change_late(seen, item):
    time.sleep(0.15 if item % 10 == 0 else 0.01)
    if item in (83, 115):
        dict(seen)["items"].append(item)
    return sum(seen["items"])


with multiprocessing.get_context("fork").Pool(3) as pool:
    items = [*ITEMS, *ITEMS]
    first, second, generator = [], [], random.Random(1)
    print(pool.starmap(add, [(one, first) for one in items]))
    print(pool.starmap(add, [(one, seen) for one in range(4) for seen in (first, second)], chunksize=4))
    print(pool.starmap(add, [(one, [0] * 9000) for one in range(4)], chunksize=4))
    print(pool.map(draw, [(one, generator) for one in items]))
    print(pool.starmap(collect, [(one, first) for one in items]))
    print(pool.map(functools.partial(change_late, {"items": []}), range(120)))
