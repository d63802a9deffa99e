"""The search for changed files that no record names."""

import os
import sys

import pytest

from swarm.dropin.resuming.unseen import iter_changed
from tests.acceptance.harness import until
from tests.package_index import write_files


@pytest.mark.parametrize("searched", [["."], ["data/raw"], ["data/raw/a.txt"], [".", "data/raw"]])
@pytest.mark.parametrize("has_inodes", [False, True])
def test_the_files_of_a_replaced_directory_have_changed(tmp_path, searched, has_inodes):
    write_files(tmp_path, {"data/raw/a.txt": "old", "new/raw/a.txt": "new", "other.txt": ""})
    ended_ns = (tmp_path / "other.txt").stat().st_ctime_ns
    until(lambda: tmp_path.touch() or tmp_path.stat().st_ctime_ns > ended_ns, "a tick of the clock for files")
    paths = [str(tmp_path / path) for path in searched]
    inodes = {}
    assert not list(iter_changed(paths, [(ended_ns, sys.maxsize)], inodes if has_inodes else {}))

    (tmp_path / "data").rename(tmp_path / ".old")
    (tmp_path / "new").rename(tmp_path / "data")
    if has_inodes:  # the times then no longer show the move
        (tmp_path / "data/.later").touch()

    changed = iter_changed(paths, [(ended_ns, sys.maxsize)], inodes)
    assert set(changed) == {os.fsencode(tmp_path / "data/raw/a.txt")}


def test_new_permissions_of_a_directory_are_no_move(tmp_path):
    write_files(tmp_path, {"data/a.txt": "old"})
    ended_ns = (tmp_path / "data/a.txt").stat().st_ctime_ns
    inodes = {}
    assert not list(iter_changed([str(tmp_path)], [(ended_ns, sys.maxsize)], inodes))
    until(lambda: tmp_path.touch() or tmp_path.stat().st_ctime_ns > ended_ns, "a tick of the clock for files")

    (tmp_path / "data").chmod(0o700)
    tmp_path.touch()

    assert not list(iter_changed([str(tmp_path)], [(ended_ns, sys.maxsize)], inodes))
