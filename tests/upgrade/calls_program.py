"""A program that was written against version 0.8.0. Do not adapt it to later releases.

python calls_program.py groups | chunks | replaced | checkpoint
"""

import os
import sys
import threading
from importlib.metadata import entry_points
from pathlib import Path

import swarm

NUMBERS = range(300)
#: It is late enough to be within a group.
UNLUCKY = 213
CHUNK_SIZE = 100
THEME_GROUP = "example.themes"


@swarm.task
def square(number):
    if number == UNLUCKY:
        raise ValueError(number)
    return number * number


@swarm.task(checkpoint=True, away="7d")
def count_starts():
    """Only a call that resumes returns."""
    marker = Path(os.environ["SWARM_CHECKPOINT"], "started")
    if not marker.exists():
        marker.touch()
        threading.Event().wait()
    return 2


def count_themes():
    return len(entry_points(group=THEME_GROUP))


if __name__ == "__main__":
    name = sys.argv[1]
    with swarm.Pool(name=name) as pool:
        if name == "groups":
            results = pool.map(square, NUMBERS)
        elif name == "chunks":
            results = pool.map(square, NUMBERS, chunksize=CHUNK_SIZE)
            pool.detach()
        elif name == "replaced":
            assert pool.submit(count_themes).result() == 1
        else:
            pool.submit(count_starts)
            pool.detach()
