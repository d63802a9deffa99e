"""A resumed program has the effects of all of its calls, however they write, and reuses those that it can."""

import contextlib
import json
import os
import pty
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from harness.patience import TEST_TIMEOUT_S

#: Each way has its own pool. The first run makes half of the calls of each, and is then killed.
PROGRAM = r"""
import ctypes, functools, json, logging, mmap, multiprocessing, os, pathlib, sqlite3, subprocess, sys
from multiprocessing.shared_memory import SharedMemory
import numpy

MEMORY = f"test-{os.stat('.').st_ino}"
keep_open = functools.cache(lambda name, mode: open(name, mode))

def start(way):
    global HELD
    if way in ("initializer", "kept append", "kept buffer"):
        HELD = open(way, "a")
    elif way in ("memmap", "mapped input"):
        HELD = numpy.memmap(way)
    elif way == "mapped in C":
        with open(way, "r+") as file:
            libc = ctypes.CDLL(None)
            libc.mmap.restype = ctypes.POINTER(ctypes.c_byte)
            HELD = libc.mmap(None, 4, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED, file.fileno(), None)
    elif way.endswith("database"):
        HELD = sqlite3.connect(way, isolation_level=None)

def call(way, number):
    line = f"{way}:{number}\n"
    match way:
        case "initializer" | "kept append": print(number, file=HELD, flush=True)
        case "kept buffer": print(number, file=HELD)
        case "cached": print(number, file=keep_open(way, "w"), flush=True)
        case "memmap" | "mapped in C": HELD.__setitem__(number, 48 + number)
        case "shared memory": memory = SharedMemory(MEMORY); memory.buf[number] = 48 + number
        case "anonymous": sys.view[number] = 48 + number
        case "log" | "kept log": logging.warning(number)
        case "database" | "kept database": HELD.execute("insert into numbers values (?)", [number])
        case "program's log": pathlib.Path(f"own{number}").write_text(line); print(line, end="")
        case "mapped input": print(line, end="")
        case "buffer": sys.stdout.buffer.write(line.encode() + b"\xff\n")
        case "command": subprocess.run(["printf", line])
        case "system": os.system(f"echo {number} >> lines; printf '{line}'")
        case "captured": print(subprocess.check_output(["printf", line], text=True), end="")
        case "silent": subprocess.run(["cp", "main.py", f"copy{number}.txt"]); print(line, end="")
        case "descriptor": os.write(1, line.encode())
        case "C": ctypes.CDLL(None).printf(line.encode()); ctypes.CDLL(None).fflush(None)
    return os.getppid()

reused = []
for way in sys.argv[1:]:
    path = pathlib.Path(way)
    if way in ("initializer", "memmap", "mapped in C", "database"):
        path.write_bytes(bytes(4 if "map" in way else 0))
    if way.endswith("log"):
        logging.basicConfig(filename=way, filemode="a" if "kept" in way else "w", format="%(message)s")
        logging.warning("")
    elif way.endswith("database"):
        database = sqlite3.connect(way)
        database.execute("create table if not exists numbers (number)")
        database.close()
    elif way == "shared memory":
        SharedMemory(MEMORY, create=True, size=4).close()
    elif way == "anonymous":
        sys.view = numpy.frombuffer(mmap.mmap(-1, 4), "u1")
    with multiprocessing.get_context("fork").Pool(None, start, [way]) as pool:
        for number in range(int(os.environ["CALLS"])):
            if pool.apply(call, [way, number]) != os.getpid():
                reused.append(way)
            if way.endswith("log"):
                logging.warning("")
    logging.basicConfig(handlers=[], force=True)
    numbers = ""
    if way.endswith("database"):
        database = sqlite3.connect(way)
        numbers = str(database.execute("select * from numbers").fetchall())
        database.close()
    elif way == "shared memory":
        memory = SharedMemory(MEMORY)
        numbers = bytes(memory.buf).decode()
        memory.close(), memory.unlink()
    elif way == "anonymous":
        numbers = bytes(vars(sys).pop("view")).decode()
    elif path.exists():
        numbers = path.read_text()
    for number in filter(str.isdigit, numbers):
        print(f"{way}:{number}", flush=True)
print(json.dumps(reused), flush=True)
os.kill(os.getpid(), 9)
"""
#: Whether each way's calls can be reused.
PRINTING = {"buffer": True, "program's log": True}
PRINTING |= dict.fromkeys(["command", "system", "captured", "silent", "descriptor", "C", "log"], False)
WRITING = dict.fromkeys(["kept append", "kept buffer", "kept log", "kept database", "mapped input"], True)
WRITING |= dict.fromkeys(["initializer", "cached", "memmap", "mapped in C", "database"], False)
WRITING |= dict.fromkeys(["shared memory", "anonymous"], False)


def run(directory, stdout, ways, *, calls, cache):
    """Return the program's lines and its notices."""
    if stdout == "file":
        writer = os.open(directory / "stdout", os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
        reader = os.open(directory / "stdout", os.O_RDONLY)
    else:
        reader, writer = os.pipe() if stdout == "pipe" else pty.openpty()
    programs = Path(sys.executable).parent
    variables = {"HOME": str(directory), "PATH": f"{programs}:/usr/bin:/bin", "XDG_CACHE_HOME": cache}
    done = subprocess.run(
        [programs / "swarm", "python", "--resume", "main.py", *ways],
        cwd=directory,
        env={"SWARM_PROCESSES": "1", "CALLS": str(calls), **variables},
        stdout=writer,
        stderr=subprocess.PIPE,
        text=True,
        timeout=TEST_TIMEOUT_S,
        check=False,
    )
    os.close(writer)
    output = b""
    with open(reader, "rb", buffering=0) as file, contextlib.suppress(OSError):  # a terminal ends with an error
        while piece := file.read(4096):
            output += piece
    assert done.returncode == -signal.SIGKILL, done.stderr
    return output.decode("latin-1").splitlines(), done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("stdout", ["file", "pipe", "terminal"])
def test_a_resumed_program_has_each_effect_once(tmp_path, shared_cache, stdout):
    ways = PRINTING | WRITING if stdout == "file" else PRINTING
    (tmp_path / "main.py").write_text(PROGRAM)
    (tmp_path / "mapped input").write_bytes(bytes(4))
    run(tmp_path, stdout, ways, calls=2, cache=shared_cache)
    (*lines, reused), notices = run(tmp_path, stdout, ways, calls=4, cache=shared_cache)
    assert [line for line in lines if line != "\xff"] == [f"{way}:{number}" for way in ways for number in range(4)]
    assert lines.count("\xff") == 4
    assert json.loads(reused) == [way for way in ways if ways[way] for _ in range(2)], notices
