"""Map calls that sleep. The arguments are their number and their length."""

import multiprocessing
import sys
import time

if __name__ == "__main__":
    count, seconds = int(sys.argv[1]), float(sys.argv[2])
    with multiprocessing.Pool() as pool:
        results = pool.imap_unordered(time.sleep, [seconds] * count)
        next(results)
        print("first result", flush=True)
        print(1 + len(list(results)))
