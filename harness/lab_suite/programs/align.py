"""A program that maps a function which reads a file, beside a harmless one: align.py FILE CALLS STYLE.

STYLE is ``map``, ``submit``, or ``twice`` for ``submit`` with two attempts.
"""

import os
import sys
import time
from pathlib import Path

from lab import open_executor, report


def align(file, number):
    Path(file).read_text()
    time.sleep(0.2)
    return number


def count(number):
    return number


if __name__ != "__main__" or os.environ["LAB_INTERFACE"] == "Pool":  # workers do not have this variable
    import swarm

    @swarm.task(attempts=2)
    def align_twice(file, number):
        return align(file, number)


def run_map(executor, file, numbers):
    counts = [executor.submit(count, number) for number in numbers[:4]]
    started_at = time.monotonic()
    results = executor.map(align, [file] * len(numbers), numbers)
    counts += [executor.submit(count, number) for number in numbers[4:]]
    try:
        assert list(results) == numbers
    except FileNotFoundError:
        report(failed=len(numbers), raised_s=time.monotonic() - started_at)
    else:
        report(failed=0)
    assert [future.result() for future in counts] == numbers


def run_submit(executor, function, file, numbers):
    pairs = [(executor.submit(function, file, number), executor.submit(count, number)) for number in numbers]
    assert all(aligned.exception() or aligned.result() == counted.result() for aligned, counted in pairs)
    report(failed=sum(aligned.exception() is not None for aligned, _ in pairs))


if __name__ == "__main__":
    file, calls, style = sys.argv[1:]
    with open_executor() as executor:
        if style == "map":
            run_map(executor, file, list(range(int(calls))))
        else:
            run_submit(executor, align_twice if style == "twice" else align, file, range(int(calls)))
