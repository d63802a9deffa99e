"""A program whose calls occupy the workers with a label until their named pipes close: occupy.py LABEL PIPE..."""

import sys
from pathlib import Path

from lab import open_executor


def wait_for(pipe):
    Path(pipe).read_bytes()


if __name__ == "__main__":
    label, *pipes = sys.argv[1:]
    with open_executor(labels=[label]) as executor:
        list(executor.map(wait_for, pipes))
