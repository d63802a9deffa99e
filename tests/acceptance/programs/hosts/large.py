"""Read a part of large.bin in each call."""

import hashlib
import multiprocessing
import time


def digest(number):
    time.sleep(2)
    with open("large.bin", "rb") as file:
        file.seek(number * 1_000_000)
        return hashlib.sha256(file.read(1000)).hexdigest()[:8]


if __name__ == "__main__":
    with multiprocessing.Pool() as pool:
        print(pool.map(digest, range(40), 1))
