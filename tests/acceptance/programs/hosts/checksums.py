"""Print a checksum of some numbered files. The arguments are their pattern, their count, and each call's pause."""

import multiprocessing
import sys
import time
import zlib


def read(pattern, number, pause_s):
    time.sleep(pause_s)
    if not pattern:
        return 0
    with open(pattern.format(number), "rb") as file:
        return zlib.crc32(file.read())


if __name__ == "__main__":
    calls = [(sys.argv[1], number, float(sys.argv[3])) for number in range(int(sys.argv[2]))]
    with multiprocessing.Pool() as pool:
        pool.apply(read, calls[0])
        print("first result", file=sys.stderr)
        print("checksum", zlib.crc32(repr(pool.starmap(read, calls)).encode()))
