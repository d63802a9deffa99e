"""A program whose pools are inside libraries."""

from joblib import Parallel, delayed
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
    print(process_map(scale, range(3), disable=True))
