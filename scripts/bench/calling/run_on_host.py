"""The programs of ``scripts/bench/hosts --one-host``.  Usage: run_on_host.py WORKLOAD FIRST COUNT

Each prints a value that must not depend on where its calls run.
"""

from __future__ import annotations

import multiprocessing
import random
import sys
import zlib
from multiprocessing.pool import Pool
from pathlib import Path

PIECE_BYTES = 4_000_000


def make_piece(number: int) -> bytes:
    return random.Random(number).randbytes(PIECE_BYTES)


def compute(number: int) -> int:
    return sum(step * number % 7 for step in range(5_000_000))


def read(path: Path) -> int:
    return zlib.crc32(path.read_bytes())


def write(number: int) -> Path:
    path = Path(f"out/{number}")
    path.write_bytes(make_piece(number))
    return path


def run(pool: Pool, workload: str, numbers: range) -> int:
    workloads = {
        "start": lambda: pool.map(abs, numbers),
        "sequential": lambda: [pool.apply(abs, [number]) for number in numbers],
        "computation": lambda: pool.imap(compute, numbers),
        "arguments": lambda: pool.imap(zlib.crc32, map(make_piece, numbers)),
        "results": lambda: map(zlib.crc32, pool.imap(make_piece, numbers)),
        "read": lambda: pool.imap(read, sorted(Path("pieces").iterdir())),
        "written": lambda: map(read, pool.imap(write, numbers)),
    }
    return sum(workloads[workload]())


if __name__ == "__main__":
    first, count = map(int, sys.argv[2:])
    with multiprocessing.Pool() as processes:
        print(run(processes, sys.argv[1], range(first, first + count)))
