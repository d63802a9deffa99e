"""The program frees a global once its pool has been created."""

import multiprocessing

from _pace import ITEMS, pause

DATA = list(range(10))


def total(start):
    pause()
    return sum(DATA[start:])


pool = multiprocessing.Pool(2)
DATA.clear()
print(pool.map(total, ITEMS))
