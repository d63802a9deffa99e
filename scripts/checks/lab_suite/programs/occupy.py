"""A program whose calls occupy the workers with a label until a file exists: occupy.py LABEL CALLS FILE."""

import sys
import time
from pathlib import Path

from lab import open_executor


def wait_for(file):
    while not Path(file).exists():
        time.sleep(0.2)


if __name__ == "__main__":
    label, calls, file = sys.argv[1:]
    with open_executor(labels=[label]) as executor:
        list(executor.map(wait_for, [file] * int(calls)))
