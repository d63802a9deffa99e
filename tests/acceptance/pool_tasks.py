"""The task functions of the pool's tests."""

import asyncio
import dataclasses
import hashlib
import os
import sys
import tempfile
import time
from pathlib import Path

import swarm


@swarm.task
def echo(*args, **kwargs):
    return [list(args), kwargs]


@swarm.task
def enter(directory):
    os.chdir(directory)


@swarm.task
def enter_and_fail(directory):
    os.chdir(directory)
    raise ValueError


@swarm.task
def write_temporary(*, keeps_file, returns_name):
    with tempfile.NamedTemporaryFile(delete=not keeps_file) as file:
        return {"path": Path(file.name)} if returns_name else None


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
def make_object():
    return {"items": object()}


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


@dataclasses.dataclass
class Sample:
    shape: tuple
    values: object


class BadOrder(LookupError):
    password = None


@swarm.task
def double(sample: Sample) -> Sample:
    return Sample(sample.shape, 2 * sample.values)


@swarm.task
def make_pair():
    return 1, 2


@swarm.task
def reject_order(number):
    print("\x1b[2Jchecking", os.environ["API_TOKEN"])
    try:
        open("/home/alice/orders.csv").close()
    except OSError as error:
        rejection = BadOrder(number, os.environ["API_TOKEN"])
        rejection.number, rejection.password = number, "short"
        raise rejection from error


@swarm.task
def chatter(lines):
    for line in range(lines):
        print("line", line, file=sys.stderr)


@swarm.task
def join_files(directory):
    output = Path(tempfile.mkdtemp(), "joined.txt")
    output.write_text("".join(path.read_text() for path in sorted(directory.rglob("*.txt"))))
    return {"file": swarm.File(output)}


@swarm.task(cores=2)
def hold_both_cores(directory):
    return [hold(directory), os.environ["OMP_NUM_THREADS"]]


@swarm.task(cores=3, memory="1GB")
def need_three_cores():
    pass


STATE = []


@swarm.task
def remember(value):
    if value is None:
        raise ValueError("no value")
    STATE.append(value)


@swarm.task
def recall():
    return STATE


@swarm.task
def wait_for(gate, value):
    while not os.path.exists(gate):
        time.sleep(0.01)
    return value


@swarm.task
def hold(directory):
    """Return whether no other call ran at the same time."""
    try:
        os.mkdir(directory)
    except FileExistsError:
        return False
    time.sleep(0.05)
    os.rmdir(directory)
    return True
