"""A decorator holds a dictionary that the program changes."""

import multiprocessing

import _config
from _pace import ITEMS, pause


def run(x):
    pause()
    return _config.scale(x)


_config.PARAMS["k"] = 9
print(sum(multiprocessing.Pool(2).map(run, ITEMS)))
