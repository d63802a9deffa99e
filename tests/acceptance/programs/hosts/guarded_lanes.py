"""Calls that may move. They are slow here, and go on until the host has finished a call, or has been refused one."""

import fcntl
import json
import mmap
import multiprocessing
import os
import sqlite3
import subprocess
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from pathlib import Path

CALLS = 24
PROGRAM = os.getpid()


def run(top, command):
    if os.getppid() == PROGRAM:
        time.sleep(0.2)  # this stands for work
    output = command(top) if callable(command) else subprocess.getoutput(f"cd {top}; {command}")
    return output, os.getppid()


def count_rows(top):
    with closing(sqlite3.connect(top / "a.db")) as database:
        return str(*database.execute("select count(*) from t").fetchone())


def open_database(top):
    database = sqlite3.connect(top / "a.db")
    database.executescript(
        "pragma synchronous=off; pragma journal_mode=wal; create table t (x); insert into t values (1)"
    )
    return database


def map_file(top):
    with open(top / "a", "r+b") as file:
        return mmap.mmap(file.fileno(), 0)


def hold(top, mode, lock):
    file = open(top / "a", mode)  # noqa: SIM115
    fcntl.flock(file, lock)
    return file


#: What the program holds, and the command of each call.
CASES = {
    "database": (open_database, count_rows),
    "mapped": (map_file, "cat a"),
    "locked": (lambda top: hold(top, "r", fcntl.LOCK_EX), "cat a"),
    "unread": (str, "rm *; ls"),
    "readers": (lambda top: hold(top, "r", fcntl.LOCK_SH), "cat a"),
    "append": (str, "echo call >> a"),
    "gzip": (str, "gzip a; zcat a.gz"),
    "rerun": (str, "echo new > a"),
}


def find_notice(name):
    """Return why a function runs here. The test has redirected the standard error stream to this file."""
    return " ".join(Path("../notices").read_text().split()).partition(f"{name}() runs on this machine")[2]


def run_case(pool, name):
    prepare, command = CASES[name]

    def call(top, _named):
        return run(top, command)

    call.__name__ = call.__qualname__ = name  # each function gets a notice once
    results = []
    while not find_notice(name) and all(parent == PROGRAM for _, parent in results):
        tops = [Path("out", name, str(len(results) + number)) for number in range(CALLS)]
        held = []
        for top in tops:
            top.mkdir(parents=True)
            (top / "a").write_text("a")
            held.append(prepare(top))
        results += pool.map(call, tops, [top / "a" if name == "gzip" else None for top in tops])
    outputs, parents = map(set, zip(*results, strict=True))
    return sorted(outputs), parents != {PROGRAM}, find_notice(name)


if __name__ == "__main__":
    with ProcessPoolExecutor(2, multiprocessing.get_context("fork")) as executor:
        executor.submit(int).result()  # the forks must not inherit what the cases hold
        for case in sys.argv[1:]:
            print(json.dumps([case, run_case(executor, case)]), flush=True)
