"""A program for 0.7.0, with task functions."""

import asyncio
import functools
import json
import os
import pickle
import sys
import threading
from concurrent.futures import as_completed
from pathlib import Path

import swarm


class OutOfStock(Exception):
    pass


@swarm.task
def echo(*args, **kwargs):
    return [list(args), kwargs]


@swarm.task(keep_tuples=False)
def split(amount):
    return divmod(amount, 100)


@swarm.task
async def add(left, right):
    await asyncio.sleep(0)
    return left + right


@swarm.task
def count_words(path):
    return {path.name: len(path.read_text().split())}


@swarm.task(attempts=2)
def succeed_second_time(name):
    with open(name, "a") as log:
        log.write("attempt\n")
    return 1 / (Path(name).read_text().count("attempt") - 1)


@swarm.task
def fail(how):
    raise {
        "own": OutOfStock("no tea"),
        "key": KeyError("price"),
        "exit": SystemExit(3),
        "empty": ValueError(),
        "secret": ValueError("cannot read\nhttps://user:hunter2@shop.example/x"),
        "timeout": TimeoutError("the shop is slow"),
    }[how]


@swarm.task(attempts=1)
def crash():
    os._exit(3)


@swarm.task(timeout=0.1, attempts=1)
def hang():
    threading.Event().wait()


@swarm.task
def chatter():
    print("printed: by a function", flush=True)


@functools.cache
def enter(directory):
    os.chdir(directory)


@swarm.task
def is_in(directory):
    enter(directory)
    return Path.cwd() == Path(directory)


def show_values(pool):
    value = {"z": [b"\0\xff", -(2**200), 1.0, -0.0, True, None, "\0é"], "a": {"$bytes": "x"}}
    print("values:", pool.submit(echo, value, fn=1).result())
    print("large:", pool.submit(add, b"a" * 100_000, b"b").result()[-3:])
    print("tuples:", list(pool.map(split, [250, 250, 7], chunksize=0)))
    print("partial:", pool.submit(functools.partial(add, right="b"), "a").result())
    print("completed:", sorted(future.result() for future in as_completed(pool.submit(add, n, 1) for n in range(3))))
    print("retry:", pool.submit(succeed_second_time, os.path.abspath("attempts.log")).result())
    Path("order.txt").write_text("two teas please")
    Path("counts.json").write_text(json.dumps(pool.submit(count_words, pool.put("order.txt")).result()))


def show_errors(pool):
    errors = {how: pool.submit(fail, how).exception() for how in ("own", "key", "exit", "empty", "secret", "timeout")}
    errors |= {function.__name__: pool.submit(function).exception() for function in (crash, hang)}
    for name, error in errors.items():
        print(f"{name} error:", isinstance(error, swarm.TaskError), error.reason)
        print(f"{name} message:", [error.message, str(error), str(pickle.loads(pickle.dumps(error)))])  # noqa: S301
    print("empty args:", errors["empty"].args)
    print("args:", errors["own"].args)
    print("exact class:", type(errors["own"]) is swarm.TaskError)
    print("matches TimeoutError:", isinstance(errors["timeout"], TimeoutError))
    for name, call in {"lambda": [lambda: 0], "object": [echo, object()]}.items():
        try:
            pool.submit(*call)
        except swarm.errors.SwarmError as error:
            print(f"{name} refused:", type(error).__name__)


def show_effects(pool):
    pool.submit(chatter).result()
    Path("data").mkdir()
    print("directory:", [pool.submit(is_in, os.path.abspath("data")).result() for _ in range(2)])


if __name__ == "__main__":
    try:
        with swarm.Pool() as pool:
            show_values(pool)
            show_errors(pool)
            show_effects(pool)
            list(pool.map(fail, ["own"]))
    except swarm.TaskError as error:
        sys.exit(str(error))
