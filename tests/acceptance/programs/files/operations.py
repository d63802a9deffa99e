"""Random file operations in rounds of concurrent calls. With SERIAL, the same calls run one after another."""

import contextlib
import os
import random
import shutil
import sys
import zlib
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path


def append(path, data):
    with open(path, "ab") as file:
        file.write(data)


def patch(path, data):
    with open(path, "r+b") as file:
        file.write(data[:3])


def operate(directory, seed, _named=()):
    rng = random.Random(seed)
    seen = [(str(path), path.is_dir() or zlib.crc32(path.read_bytes())) for path in sorted(directory.rglob("*"))]
    for _ in range(8):
        path, other = (directory.joinpath(*rng.choices(["a", "b é"], k=rng.randint(1, 3))) for _ in range(2))
        data = rng.randbytes(rng.choice([0, 5, 5, 30_000]))
        function, *arguments = rng.choice(
            [(Path.write_bytes, data), (append, data), (patch, data), (os.rename, other), (shutil.copyfile, other)] * 2
            + [(os.makedirs,), (os.makedirs,), (os.remove,), (shutil.rmtree,), (os.truncate, 2)]
        )
        with contextlib.suppress(OSError):
            function(path, *arguments)
    if rng.random() < 0.15:
        raise ValueError(seen)
    return seen


def run(executor, seed):
    directories = [Path("data", str(number)) for number in range(4)]
    for step in range(5):
        futures = [executor.submit(operate, one, f"{seed} {step} {one}", list(one.rglob("*"))) for one in directories]
        print(step, flush=True)
        print([future.exception() or future.result() for future in futures])
        with contextlib.suppress(ValueError):
            operate(directories[step % 4], f"{seed} {step}")


if __name__ == "__main__":
    for seed in sys.argv[1:]:  # each pool has a new snapshot
        with ProcessPoolExecutor(1 if "SERIAL" in os.environ else None) as executor:
            run(executor, seed)
