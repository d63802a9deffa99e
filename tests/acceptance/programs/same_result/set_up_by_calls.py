"""Each process gets one call that assigns a global, which later calls read."""

import multiprocessing
import time

from _pace import ITEMS, pause

factor = 1


def set_up(value):
    global factor
    factor = value
    time.sleep(1)


def scale(x):
    pause()
    return x * factor


with multiprocessing.get_context("fork").Pool(2) as pool:
    pool.map(set_up, [100, 100], 1)
    print(sum(pool.map(scale, ITEMS)))
