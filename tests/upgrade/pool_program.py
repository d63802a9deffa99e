"""A program that was written against version 0.2.0. Do not adapt it to later releases.

    python pool_program.py finished | interrupted

The recorded data contains a copy, because the version of its stored calls is a digest of the source.
"""

import concurrent.futures
import functools
import hashlib
import os
import sys
import tempfile
import threading
from pathlib import Path

import swarm

VALUES = [None, True, -(2**70), 1.5, "thé", b"\0\xff", {"z": [1], "a": {"$bytes": "text"}}]
#: Too large to be stored in its task.
LONG_TEXT = "oolong " * 5_000
PRICES = b"assam,3\nceylon,4\n"
TEXTS = ["assam", "ceylon", "darjeeling", "matcha", LONG_TEXT, "sencha"]
#: On a worker that has this variable, calls never return after this many.
STALL_VARIABLE = "POOL_PROGRAM_STALL"
CALLS_BEFORE_STALL = 3


@swarm.task
def echo(value):
    return value


@swarm.task(timeout=600, attempts=2, deterministic=True)
def digest(prices: Path, text: str) -> bytes:
    if STALL_VARIABLE in os.environ and text not in TEXTS[:CALLS_BEFORE_STALL]:
        threading.Event().wait()
    return hashlib.sha256(prices.read_bytes() + text.encode()).digest()


@swarm.task(version="1")
async def look_up(key):
    return {"assam": 3}[key]


def upload_prices(pool):
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "prices.csv")
        path.write_bytes(PRICES)
        return pool.put(path)


def finish():
    with swarm.Pool(name="finished") as pool:
        print(list(pool.map(echo, VALUES, timeout=600, buffersize=2)))
        print(pool.submit(digest, upload_prices(pool), text=LONG_TEXT).result().hex())
        print([future.result() for future in concurrent.futures.as_completed([pool.submit(look_up, "assam")])])
        try:
            pool.submit(look_up, "mate").result()
        except swarm.TaskError as error:
            print(error.reason, error.type_name, error.message)


def interrupt():
    with swarm.Pool(name="interrupted") as pool:
        function = functools.partial(digest, upload_prices(pool))
        list(pool.map(function, TEXTS[:CALLS_BEFORE_STALL]))
        list(pool.map(function, TEXTS[CALLS_BEFORE_STALL:]))


if __name__ == "__main__":
    {"finished": finish, "interrupted": interrupt}[sys.argv[1]]()
