"""The task functions of the pool's tests."""

import asyncio
import hashlib
import os
import time
from pathlib import Path

import swarm


@swarm.task
def echo(*args, **kwargs):
    return [args, kwargs]


@swarm.task
def square(number):
    return number * number


@swarm.task(version=os.environ.get("POOL_TASKS_VERSION", "2"))
def outdated():
    """The shared worker has version 1."""


@swarm.task()
async def add(first, second):
    await asyncio.sleep(0)
    return first + second


@swarm.task
def look_up(key):
    return {"a": 1}[key]


@swarm.task(attempts=2)
def fail_once(marker):
    if not Path(marker).exists():
        Path(marker).touch()
        raise OSError("not yet")
    return "second attempt"


@swarm.task
def import_once_installed(marker):
    if not Path(marker).exists():
        Path(marker).touch()
        raise ModuleNotFoundError("No module named 'PIL'")
    return "second attempt"


@swarm.task
def make_set():
    return {"items": {1}}


@swarm.task(timeout=0.2, attempts=1)
def overrun():
    time.sleep(1000)


@swarm.task(attempts=1)
def crash():
    os._exit(7)


@swarm.task
def hang(pid_file):
    Path(pid_file).write_text(str(os.getpid()))
    time.sleep(1000)


@swarm.task
def describe(path):
    return [path.name, hashlib.sha256(path.read_bytes()).hexdigest()]
