"""The main loop of each suite's program. It prints one line of JSON for each check.

Usage: SUITE.py [SETTINGS_JSON]. Without settings, it lists the checks.
"""

import functools
import json
import multiprocessing
import os
import subprocess
import sys
from collections.abc import Callable, Sequence
from typing import NamedTuple

from probe import HOST_CALLS, Probe

#: Each of the caller's two processes takes one call.
CALLS = 2 + HOST_CALLS


class Item(NamedTuple):
    """The argument of a call. ``out`` is an empty directory for its function, and ``port`` is the caller's server."""

    name: str
    number: int
    data: str
    out: str
    port: int
    #: The caller's working directory. Without a sandbox, a host has another.
    directory: str

    def source(self, suffix: str) -> str:
        return f"{self.data}/{self.number}.{suffix}"

    def target(self, suffix: str) -> str:
        return f"{self.out}/{self.number}.{suffix}"

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}/{self.name}/{self.number}"

    @property
    def request(self) -> bytes:
        return f"POST /{self.name}/{self.number} HTTP/1.0\r\n\r\n".encode()


def ignore_errors(function: Callable) -> Callable:
    @functools.wraps(function)
    def call(item: Item) -> object:
        try:
            return function(item)
        except Exception:  # noqa: BLE001 -- this is the behaviour under test
            return "ignored error"

    return call


def capture(*argv: str) -> str:
    """Return a command's output, and ignore its errors."""
    return subprocess.run(argv, capture_output=True, text=True, check=False).stdout


def map_in_pool(function: Callable, items: Sequence[object]) -> list[object]:
    with multiprocessing.Pool() as pool:
        return pool.map(function, items)


def run_checks(calls: Sequence[Callable], programs: Sequence[Callable] = ()) -> None:
    """Map each of ``calls`` in a new pool. Each of ``programs`` gets all items, and creates its own pool."""
    checks = {call.__name__: functools.partial(map_in_pool, call) for call in calls}
    checks |= {program.__name__: program for program in programs}
    if len(sys.argv) == 1:
        print(*checks)
        return
    settings = json.loads(sys.argv[1])
    probe = Probe(settings["patience_s"])
    data = os.path.join(settings["base"], "data")
    for name in settings["names"]:
        print(f"--- {name}", file=sys.stderr, flush=True)
        out = os.path.join(settings["base"], "out", name)
        items = [Item(name, number, data, out, settings["port"], os.getcwd()) for number in range(CALLS)]
        probe.begin()
        try:
            value = repr(checks[name](items))
        except Exception as exc:  # noqa: BLE001 -- the other checks still run
            value = f"raised {exc!r}"
        print(json.dumps({"name": name, "value": value, **probe.report()}), flush=True)
    print("--- end", file=sys.stderr, flush=True)
