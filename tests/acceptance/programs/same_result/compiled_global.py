"""A library of ctypes has a pickle, but that cannot be loaded."""

import ctypes
import multiprocessing

from _pace import ITEMS, pause

library = ctypes.CDLL("libc.so.6")


def run(x):
    pause()
    return library.abs(-x)


print(sum(multiprocessing.get_context("fork").Pool(2).map(run, ITEMS)))
