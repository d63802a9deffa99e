"""Chunks that share a list. An old worker cannot check it, and so must not stop before the end of one."""

import functools
import multiprocessing
import time


def add(seen, number):
    time.sleep(0.06)
    seen.append(number)
    return sum(seen)


if __name__ == "__main__":
    with multiprocessing.Pool(2) as pool:
        print(pool.map(functools.partial(add, []), range(18)))
