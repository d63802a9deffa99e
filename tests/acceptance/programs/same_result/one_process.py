"""A pool of one process keeps that process's state."""

import multiprocessing
import random

count = 0
factor = 1
seen = []


def increment():
    global count
    count += 1
    return count


def remember(x):
    seen.append(x)
    return len(seen)


def set_up(value):
    global factor
    factor = value


def scale(x):
    return x * factor


def draw(_):
    return random.random()


with multiprocessing.get_context("fork").Pool(1) as pool:
    print([pool.apply(increment) for _ in range(12)])
with multiprocessing.get_context("fork").Pool(1) as pool:
    print([pool.apply(remember, (x,)) for x in range(12)])
with multiprocessing.get_context("fork").Pool(1) as pool:
    pool.apply(set_up, (10,))
    print(pool.map(scale, [1, 2]))
with multiprocessing.get_context("fork").Pool(1, random.seed, (0,)) as pool:
    print([pool.apply(draw, (x,)) for x in range(20)])
with multiprocessing.get_context("fork").Pool(1) as pool:
    print(pool.map(scale, [1, 2]))
