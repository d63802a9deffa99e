"""Calls see the globals of the fork, although the program changes them, and their pickles differ each time."""

import multiprocessing
import time

from _pace import ITEMS, pause


class Gas:
    units = ["K"]  # noqa: RUF012

    def __init__(self):
        self.table = DATA
        self.handle = "open"

    def __getstate__(self):
        del self.handle
        return vars(self) | {"saved_at": time.time()}


def start(gas):
    global OWN_GAS  # noqa: PLW0603
    OWN_GAS = gas


def total(first):
    pause()
    return sum(DATA[first:]), STEPS["scale"](len(OWN_GAS.table))


def describe(_):
    pause()
    return GAS.table is DATA, GAS.units


DATA = list(range(10))
FACTOR = 3
STEPS = {"scale": lambda number: FACTOR * number}
GAS = Gas()
pool = multiprocessing.get_context("fork").Pool(2, start, [GAS])
DATA.clear()
Gas.units.append("Pa")
print(pool.map(total, ITEMS), pool.map(describe, ITEMS), GAS.handle)
