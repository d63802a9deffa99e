"""Map 30 calls that need a package. The argument is their length."""

import multiprocessing
import sys
import time

import numpy as np

SECONDS = float(sys.argv[1])


def count(number):
    time.sleep(SECONDS)
    return int(np.ones(number).sum())


if __name__ == "__main__":
    with multiprocessing.Pool(2) as pool:
        print(sum(pool.map(count, range(30), 1)))
