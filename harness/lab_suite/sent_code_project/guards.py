"""The checks of the sandbox whose outcome depends on the worker's user. The arguments are the owner's private files."""

import os
import sys
import tempfile
from pathlib import Path

import sent_functions as functions

import swarm


def get_user():
    return os.getuid()


def read_directory(directory):
    return {str(path.relative_to(directory)): path.read_text() for path in directory.rglob("*.txt")}


def check_private_files(pool, paths):
    assert pool.submit(get_user).result() != 0
    for path in paths:
        assert Path(path).exists(), path
        error = pool.submit(functions.read, path).exception()
        assert isinstance(error, FileNotFoundError), error
        error = pool.submit(functions.return_link, path).exception()
        assert "cannot return the file" in str(error), error


def check_inputs_and_results(pool, directory):
    for number in range(2):  # the second directory replaces the first in the sandbox
        files = {"top.txt": "stressed", f"inner/{number}.txt": "drawer"}
        source = directory / f"input-{number}"
        (source / "inner").mkdir(parents=True)
        for name, text in files.items():
            (source / name).write_text(text)
        assert pool.submit(read_directory, pool.put(source)).result() == files
    returned = pool.submit(functions.reverse, pool.put(source / "top.txt")).result()
    assert returned.save(directory / "reversed.txt").read_text() == "desserts"


def check_limits(pool):
    neighbour = pool.submit(functions.wait_forever)
    for function, amount, cause in (
        (functions.use_memory, 500_000_000, "--max-memory of 400 MB"),
        (functions.use_scratch, 250_000_000, "No space left on device"),
        (functions.use_processes, 600, "Resource temporarily unavailable"),
    ):
        error = pool.submit(function, amount).exception()
        assert cause in str(error), error
        pool.submit(functions.use_scratch, 50_000_000).result()
        assert not neighbour.done()
    print(neighbour.id)


if __name__ == "__main__":
    pool = swarm.Pool(labels=["carol"], accept_gaps=True)
    try:
        with tempfile.TemporaryDirectory() as directory:
            check_inputs_and_results(pool, Path(directory))
        check_private_files(pool, sys.argv[1:])
        check_limits(pool)
    finally:
        pool.shutdown(cancel_futures=True)
