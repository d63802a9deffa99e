"""The search for changed files that no record names."""

import os
import sys

import pytest

from harness.package_index import write_files
from harness.scene import until
from swarm.apps.programs.resuming.unseen import iter_changed


@pytest.mark.parametrize("searched", [["."], ["data/raw"], ["data/raw/a.txt"], [".", "data/raw"]])
def test_the_files_of_a_replaced_directory_have_changed(tmp_path, searched):
    write_files(tmp_path, {"data/raw/a.txt": "old", "new/raw/a.txt": "new", "other.txt": ""})
    ended_ns = (tmp_path / "other.txt").stat().st_ctime_ns
    until(lambda: tmp_path.touch() or tmp_path.stat().st_ctime_ns > ended_ns, "a tick of the clock for files")
    paths = [str(tmp_path / path) for path in searched]
    assert not list(iter_changed(paths, [(ended_ns, sys.maxsize)]))

    (tmp_path / "data").rename(tmp_path / ".old")
    (tmp_path / "new").rename(tmp_path / "data")

    assert set(iter_changed(paths, [(ended_ns, sys.maxsize)])) == {os.fsencode(tmp_path / "data/raw/a.txt")}
