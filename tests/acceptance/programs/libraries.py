"""A program whose pools are inside libraries."""

import multiprocessing
import os
import pickle

from joblib import Parallel, delayed, parallel_config
from tqdm.contrib.concurrent import process_map


def scale(number):
    return number * FACTOR


if __name__ == "__main__":
    for FACTOR in (2, 3):
        print(Parallel(n_jobs=-1)(delayed(lambda x: scale(x) + 1)(number) for number in range(12)))
    try:
        Parallel(n_jobs=2)(delayed(divmod)(1, number) for number in range(3))
    except ZeroDivisionError as error:
        print(error)
    try:
        Parallel(n_jobs=2)([delayed(list)(number for number in range(3))])
    except pickle.PicklingError:
        print("a generator cannot be sent")
    with parallel_config("multiprocessing", maxtasksperchild=1):
        print(Parallel(n_jobs=2)([delayed(abs)(-1)]))
    with parallel_config("loky", inner_max_num_threads=3):
        print(Parallel(n_jobs=2)([delayed(os.getenv)("OMP_NUM_THREADS")]))
    with multiprocessing.Pool(2) as pool:
        print({(process.is_alive(), process.exitcode) for process in pool._pool})
    print(process_map(scale, range(3), disable=True))
