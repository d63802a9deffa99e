# python: -O
"""Processes get the interpreter's options."""

import multiprocessing

from _config import check
from _pace import ITEMS, pause


def run(x):
    pause()
    return check(x)


print(sum(multiprocessing.get_context("fork").Pool(2).map(run, ITEMS)))
