"""Ordinary pools start their processes with Python's default method, which from 3.14 is not fork."""

import concurrent.futures
import multiprocessing
import sys

import joblib
from _pace import ITEMS, pause

RATES = {"day": 3}


def run(x):
    pause()
    return x * RATES["day"]


if __name__ == "__main__":
    with multiprocessing.Pool(2) as pool:
        print(pool.map(run, ITEMS))
    with concurrent.futures.ProcessPoolExecutor(2) as executor:
        print(list(executor.map(run, ITEMS)))
    for backend in ("loky", "multiprocessing"):
        print(joblib.Parallel(2, backend=backend)(map(joblib.delayed(run), ITEMS)))
    assert sys.version_info < (3, 14) or multiprocessing.get_start_method() != "fork"
