"""Usage: results.py CALLS BYTES. Each call returns that many random bytes."""

import random
import sys

from lab import open_executor, report


def generate(seed, size_bytes):
    return random.Random(seed).randbytes(size_bytes)


if __name__ == "__main__":
    calls, size_bytes = map(int, sys.argv[1:])
    seeds = [random.getrandbits(60) for _ in range(calls)]
    with open_executor() as executor:
        for seed, value in zip(seeds, executor.map(generate, seeds, [size_bytes] * calls), strict=True):
            assert value == generate(seed, size_bytes)
            report(seed=seed)
