"""The options of a library. ``mpmath`` is a stand-in that the test writes beside this program."""

import multiprocessing

import mpmath


def read_precision():
    return mpmath.mp.prec


if __name__ == "__main__":
    mpmath.mp.prec = 200
    with multiprocessing.Pool(2) as pool:
        print(pool.apply(read_precision))
