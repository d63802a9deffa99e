"""New interpreters do not see what the main block has changed."""

import multiprocessing

from _pace import ITEMS, pause

FACTOR = 1


def run(x):
    pause()
    return x * FACTOR


if __name__ == "__main__":
    FACTOR = 5
    print(sum(multiprocessing.get_context("spawn").Pool(2).map(run, ITEMS)))
