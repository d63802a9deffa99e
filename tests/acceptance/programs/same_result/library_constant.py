"""The program changes a package's variable, and changes it again once the pool has been created."""

import multiprocessing

import scipy.constants
from _pace import ITEMS, pause


def run(_):
    pause()
    return scipy.constants.g


scipy.constants.g = 1.62
pool = multiprocessing.get_context("fork").Pool(2)
scipy.constants.g = 3.71
print(set(pool.map(run, ITEMS)))
