"""A global that cannot be pickled makes workers run the script's top level, which has a seed."""

import multiprocessing
import random
import sqlite3

from _pace import ITEMS, pause

random.seed(42)
database = sqlite3.connect(":memory:")


def trial(_):
    pause()
    return database.execute("select 0").fetchone()[0] + random.random()


print(len(set(multiprocessing.get_context("fork").Pool(2).map(trial, ITEMS, 1))))
