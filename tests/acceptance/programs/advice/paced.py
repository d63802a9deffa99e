"""Run each named function until a host has returned a result or has been refused, and print its values.

Usage: paced.py FUNCTION...
"""

import concurrent.futures
import multiprocessing
import os
import select
import socket
import string
import subprocess
import sys
from pathlib import Path

from swarm.apps.programs.counts import POOLS

HERE = Path(__file__).resolve().parent
MACHINE = socket.gethostname()
#: These last three minutes here, so that a busy machine has time to set up its host.
CALLS = 360


def is_on_host(gate):
    """Return whether this is a host. A call here is slow until the gate opens, so that hosts get the others."""
    if socket.gethostname() != MACHINE:
        return True
    select.select([gate], [], [], 1)
    return False


def read(gate, _):
    is_on_host(gate)
    return Path("data/01.txt").read_text().strip()


def write(gate, number):
    is_on_host(gate)
    return Path(f"out/{number}").write_text("abc")


def listing(gate, _):
    is_on_host(gate)
    return "out" in os.listdir()


def absolute(gate, _):
    is_on_host(gate)
    return (HERE / "data/01.txt").read_text().strip()


def hidden(gate, _):
    is_on_host(gate)
    return Path(".scale").read_text() + Path("data/00.txt").read_text()


def setting(gate, _):
    is_on_host(gate)
    path = Path("~/.scalerc").expanduser()
    return (path.read_text() if path.exists() else "1") + Path("data/01.txt").read_text().strip()


def variable(gate, _):
    """Let a library, and not the program's own code, look up a variable."""
    is_on_host(gate)
    return string.Template("$BUILD").safe_substitute(os.environ)


def network(gate, _):
    if is_on_host(gate):
        socket.create_connection(("box", 22)).close()
    return "connected"


def sort(gate, _):
    is_on_host(gate)
    return subprocess.check_output(["sort"], input="Banana\napple\n", text=True).split()[0]


def compress(gate, _):
    is_on_host(gate)
    return len(subprocess.check_output(["gzip"], input=b""))


def git(gate, _):
    is_on_host(gate)
    return Path(".git/HEAD").read_text()


def link(gate, number):
    if is_on_host(gate):  # a host may repeat a call of this machine, and an existing link is another obstacle
        Path(f"out/link{number}").symlink_to("../data/01.txt")


def mostly_public(gate, number):
    """Need a withheld file in the last four calls, which are the first that a host gets."""
    is_on_host(gate)
    return len(Path("example.py" if number >= CALLS - 4 else "data/01.txt").read_text()) > 0


def is_decided(name):
    refused = [subject for subject, _ in list(POOLS.obstacles.values())]
    if name == "paced.mostly_public":
        refused = POOLS.staying
    return POOLS.applied[name] or f"{name}()" in refused


for name in sys.argv[1:]:
    gate, opener = os.pipe()
    values = set()
    with concurrent.futures.ProcessPoolExecutor(2, multiprocessing.get_context("fork")) as pool:
        futures = [pool.submit(globals()[name], gate, number) for number in range(CALLS)]
        for future in concurrent.futures.as_completed(futures):
            values.add(future.result())
            if is_decided(f"paced.{name}"):
                break
        os.write(opener, b"x")
        pool.shutdown(cancel_futures=True)
    values.update(future.result() for future in futures if not future.cancelled())
    print(name, *values, "helped" if POOLS.applied[f"paced.{name}"] else "stayed")
