"""Ways to depend on a file. Each input is a database, and has its value again in a last line of text."""

import contextlib
import functools
import glob
import os
import sqlite3
import subprocess
from pathlib import Path

STATE = {}


def python(path):
    return int(Path(path).read_bytes().split(b"\n")[-1])


def library(path):
    with contextlib.closing(sqlite3.connect(":memory:")) as database:  # Python does not see the path
        database.execute("attach ? as input", [f"data/items/{path}"])
        return database.execute("pragma input.user_version").fetchone()[0]


def command(path):
    return int(subprocess.check_output(["sh"], input=f"tail -n 1 {path}".encode()))


def start():
    STATE["initial"] = command("data/initial")


@functools.cache
def read_once():
    return command("data/cached")


def read_other(way):
    match way:
        case "once":
            return read_once()
        case "state":
            return [read_default(), STATE["initial"]]
        case "tested":
            return [os.path.exists("data/optional"), glob.glob("data/all/1")]
        case "time":
            return os.path.getmtime("data/all/0")
    return subprocess.check_output(["sh"], input=b"cat data/all/* | cksum").decode()


def read_default(value=python("data/imported")):  # noqa: B008 -- it is read on import
    return value
