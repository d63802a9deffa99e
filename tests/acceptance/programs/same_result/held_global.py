"""A decorator holds a dictionary that the program changes, and a function whose default it changes."""

import multiprocessing

import _config
from _pace import ITEMS, pause


def run(x):
    pause()
    return _config.shift(_config.scale(x))


_config.PARAMS["k"] = 9
_config.shift.__wrapped__.__defaults__ = (5,)
print(sum(multiprocessing.get_context("fork").Pool(2).map(run, ITEMS)))
