"""A program that was written for ``swarm python`` in version 0.7.0. Do not adapt it to later releases.

It makes one call, reads a line, and submits two more. Its calls read a set from which members have been removed, which
workers must rebuild in the same order.
"""

import sys
from concurrent.futures import ProcessPoolExecutor

STOCK = set()


def take(count):
    return list(STOCK)[:count]


if __name__ == "__main__":
    # Results are reused only with the same build of Python.
    sys.version = "3.11.0 (main, Jan  1 2026, 00:00:00) [GCC]"
    STOCK.update(range(100))
    for number in set(range(100)) - {7, 33, 64}:
        STOCK.remove(number)
    with ProcessPoolExecutor(2) as pool:
        print(pool.submit(take, 1).result(), flush=True)
        input()
        futures = [pool.submit(take, count) for count in (2, 3)]
        print([future.result() for future in futures])
