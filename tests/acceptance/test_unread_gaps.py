"""A program fails if it never reads the error of a call that has a gap."""

import sys

import pytest

pytestmark = pytest.mark.slow

PROGRAM = """
import concurrent.futures, contextlib, multiprocessing, os, swarm
from swarm.errors import GapError

def convert(number):
    return os.path.exists("rates.json")

if __name__ == "__main__":
    log = open("log", "w")
    log.write("buffered")
    caught = contextlib.suppress(GapError)
    with {pool} as pool:
        {body}
"""
EXECUTOR = "concurrent.futures.ProcessPoolExecutor(2)"
POOL = "multiprocessing.Pool(2)"
IMPORTED = "swarm.ProcessPoolExecutor(2, with_local=False)"
CAUGHT = "with caught: list(pool.map(convert, range(6)))"


@pytest.mark.parametrize(
    ("pool", "lines", "code"),
    [
        (EXECUTOR, ["pool.map(convert, range(6))"], 4),
        (EXECUTOR, ["futures = [pool.submit(convert, n) for n in range(6)]", "with caught: futures[0].result()"], 0),
        (POOL, [CAUGHT, "pool.apply_async(convert, [1]).wait()"], 4),
        (POOL, [CAUGHT, "pool.apply_async(convert, [1], error_callback=id).wait()"], 0),
        (IMPORTED, ["pool.submit(convert, 1)"], 4),
        ("swarm.Pool()", ["pool.map(convert, range(2))"], 4),
        ("swarm.Pool()", [CAUGHT], 0),
    ],
)
def test_only_an_unread_gap_changes_the_exit_code(caller, lab, pool, lines, code):
    files = {"main.py": PROGRAM.format(pool=pool, body="\n        ".join(lines)), "rates.json": "{}"}

    if pool.startswith("swarm."):
        done = caller.run(sys.executable, "main.py", files=files)
    else:
        done = caller.run_swarm("--no-local", "main.py", files=files)

    assert done.returncode == code, done.stderr
    assert ("rates.json" in done.stderr and "GapError of" in done.stderr) == bool(code), done.stderr
    assert (caller.directory / "log").read_text() == "buffered"
