"""A program that reports when its calls ran: spans.py QUICK_CALLS LONG_CALLS LONG_S."""

import sys
import time

from lab import open_executor, report


def occupy(seconds):
    start = time.time()
    time.sleep(seconds)
    return start, time.time()


if __name__ == "__main__":
    durations_s = [0.0] * int(sys.argv[1]) + [float(sys.argv[3])] * int(sys.argv[2])
    with open_executor() as executor:
        for start, end in executor.map(occupy, durations_s):
            report(start=start, end=end)
