"""Print the values of calls that read files in various ways, and a mark of each call's own run."""

import json
import multiprocessing
import os
import sys
from pathlib import Path

import reading


def read_item(way, argument):
    return getattr(reading, way)(argument), os.urandom(8).hex()


def read_other(way, _number):
    return reading.read_other(way), os.urandom(8).hex()


def produce(number):
    if number == 2:
        os.path.exists("unshared")  # if that exists, the call runs on the program's machine
    if value := reading.python(f"data/items/{number}"):
        Path(f"results/{number}").write_text(str(value))
    return value, os.urandom(8).hex()


def consume(number):
    value = os.popen(f"cat results/{number} 2> /dev/null").read()
    Path(f"results/{number}").unlink(missing_ok=True)
    return value, os.urandom(8).hex()


os.makedirs("results", exist_ok=True)
numbers = sorted(map(int, os.listdir("data/items")))
results = {}
with multiprocessing.Pool(2, reading.start) as pool:
    calls = {f"{way} {one}": (way, f"data/items/{one}") for way in ("python", "command") for one in numbers}
    calls |= {f"library {one}": ("library", one) for one in numbers}
    # A process that gets only a single call of some kind cannot tell that call's own input.
    size = len(calls) if "items" in sys.argv else None
    results.update(zip(calls, pool.starmap(read_item, calls.values(), size), strict=True))
    if "items" not in sys.argv:
        for function in (produce, consume):
            names = [f"{function.__name__} {one}" for one in numbers]
            results.update(zip(names, pool.map(function, numbers), strict=True))
        ways = ("once", "state", "tested", "time", "listed")
        calls = {f"{way} {one}": (way, one) for way in ways for one in range(3)}
        results.update(zip(calls, pool.starmap(read_other, calls.values()), strict=True))
print(json.dumps([{name: result[index] for name, result in results.items()} for index in range(2)]))
