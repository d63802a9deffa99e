"""Functions that the tests of sent code run."""

import dataclasses
import itertools
import multiprocessing
import os
import socket
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

import swarm

calls = itertools.count(1)
settings = {}


def count():
    return next(calls)


@dataclasses.dataclass
class Total:
    amount: int


@swarm.task
def add_up(*amounts):
    return Total(sum(amounts))


def take(data, index):
    return data.pop(index)


def fail_twice():
    raise ExceptionGroup("both", [KeyError("a"), ValueError("b")])


def set_greeting(text):
    settings["greeting"] = text


def greet(name):
    print("greeting", name)
    return f"{settings['greeting']}, {name}"


def read(path):
    return Path(path).read_text()


def write(path):
    Path(path).write_text("changed")
    return path


def get_variable(name):
    return os.environ[name]


def find(text):
    """Return the files and variables, outside the system's directories, that contain a text."""
    paths = [path for top in ("/swarm", "/tmp", "/dev/shm") for path in Path(top).rglob("*") if path.is_file()]
    paths += Path("/proc").glob("[0-9]*/environ")
    return [path.name for path in paths if text.encode() in path.read_bytes()]


def connect(port):
    socket.create_connection(("127.0.0.1", port), timeout=5).close()


def describe():
    return {"processes": len(list(Path("/proc").glob("[0-9]*"))), "prefix": sys.prefix, "niceness": os.nice(0)}


def reverse(path):
    result = Path(tempfile.mkdtemp(), path.name)
    result.write_text(path.read_text()[::-1])
    return swarm.File(result)


def return_link(target):
    """Return a file that becomes a link after the child has checked it."""
    link = Path(tempfile.mkdtemp(), "link")
    link.write_text("")

    def swap(path):
        os.path.realpath = check
        link.unlink()
        link.symlink_to(target)
        return path

    check, os.path.realpath = os.path.realpath, swap
    return swarm.File(link)


@swarm.task(attempts=1)
def use_memory(size_bytes):
    data = b"x" * size_bytes
    time.sleep(600)
    return len(data)


def use_scratch(size_bytes):
    with open(Path(tempfile.mkdtemp(), "large"), "wb") as file:
        for _ in range(size_bytes // 1_000_000):
            file.write(bytes(1_000_000))


@swarm.task(attempts=1)
def share_memory(shared_bytes, scratch_bytes):
    """Share memory with a fork for long enough to be measured several times."""
    use_scratch(scratch_bytes)
    data = b"x" * shared_bytes
    fork = multiprocessing.get_context("fork").Process(target=time.sleep, args=[1])
    fork.start()
    fork.join()
    return len(data)


@swarm.task(attempts=1)
def use_processes(number):
    for process in [subprocess.Popen(["sleep", "600"]) for _ in range(number)]:
        process.wait()


def leave_threads(number):
    for _ in range(number):
        threading.Thread(target=wait_forever, daemon=True).start()


def wait_forever():
    time.sleep(600)


@swarm.task(attempts=1)
def crash():
    os.abort()
