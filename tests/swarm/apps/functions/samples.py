"""Task functions that the tests run in child processes."""

import asyncio
import ctypes
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import swarm

WHILE_IMPORTING = {"argv": sys.argv[1:], "flag": os.environ.get("SWARM_IMPORTING_TASKS")}


@swarm.task(deterministic=True)
def echo(*args, **kwargs):
    print("echo was called")
    return [args, kwargs]


@swarm.task
def get_pid():
    return os.getpid()


@swarm.task
async def get_loop():
    await asyncio.sleep(0)
    loop = asyncio.get_running_loop()
    loop.calls = getattr(loop, "calls", 0) + 1
    return loop.calls


@swarm.task
def inspect_process():
    descriptors = [f"/proc/self/fd/{name}" for name in os.listdir("/proc/self/fd") if int(name) > 2]
    return {
        "environment": dict(os.environ),
        "open": sorted(os.readlink(path).partition(":")[0] for path in descriptors if os.path.exists(path)),
        "stdin": sys.stdin.read(),
        "is_session_leader": os.getsid(0) == os.getpid(),
        "networking": [name for name in ("trio", "httpx", "structlog") if name in sys.modules],
        **WHILE_IMPORTING,
    }


LEAKED = []


@swarm.task
def leak(size_bytes):
    LEAKED.append(b"x" * size_bytes)
    time.sleep(0.02)
    return os.getpid()


@swarm.task
def read_limits(gate):
    wait_for(gate)
    return [os.environ.get("OMP_NUM_THREADS"), os.environ.get("CUDA_VISIBLE_DEVICES")]


@swarm.task
def read(path):
    return [path.name, path.read_bytes()]


@swarm.task
def repeat(text, times):
    return text * times


@swarm.task
def fail(how):
    if how == "raise":
        raise ValueError(f"no /home/alice/{how}: {os.environ.get('API_TOKEN')}")
    if how == "parse":
        json.loads("the owner's document")
    if how == "sys.exit":
        sys.exit(2)
    if how == "interrupt":
        raise KeyboardInterrupt
    if how == "fork and exit" and os.fork() == 0:
        time.sleep(10**6)
    if how.endswith("exit"):
        os._exit(3)
    if how.startswith("SIG"):
        os.kill(os.getpid(), signal.Signals[how])
    return {"set": object()}


@swarm.task
def enter_temporary_directory():
    start = os.getcwd()
    os.chdir(tempfile.mkdtemp())
    return [start, os.getcwd()]


@swarm.task
def wait_for(path):
    """Announce the call with a file of its own, and return the worker's process ID once ``path`` exists."""
    Path(f"{path}.{os.getpid()}").touch()
    while not os.path.exists(path):
        time.sleep(0.01)
    return os.getppid()


@swarm.task
def hang(report=None):
    """Start a grandchild, write both process IDs to a file, and block while holding the GIL."""
    if report is not None:
        grandchild = subprocess.Popen(["sleep", "1000000"])
        Path(report + ".part").write_text(f"{os.getpid()} {grandchild.pid}")
        os.rename(report + ".part", report)
    ctypes.PyDLL(None).sleep(10**6)
