"""Each new interpreter repeats the seed at the script's top."""

import multiprocessing

import numpy as np
from _pace import ITEMS, pause

np.random.seed(0)


def draw(_):
    pause()
    return np.random.rand()


if __name__ == "__main__":
    print(np.random.rand() in multiprocessing.get_context("spawn").Pool(2).map(draw, ITEMS))
