"""The runtime directory of an interpreter is remembered."""

import os
import sys

import pytest

from swarm.apps.programs.launcher.interpreters import find_runtime


@pytest.mark.slow
def test_only_a_directory_of_packages_makes_the_interpreter_be_checked_again(tmp_path, monkeypatch):
    (tmp_path / "link").symlink_to(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "link"))
    for name in ("site-packages", "bin"):
        (tmp_path / name).mkdir()
        monkeypatch.syspath_prepend(tmp_path / name)
    find_runtime(sys.executable)
    (tmp_path / "link").unlink()
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    (record,) = tmp_path.glob("task-swarm/runtimes/*.json")

    def is_checked_after_changing(name):
        os.utime(record, (0, 0))
        os.utime(tmp_path / name, (1, 1))
        find_runtime(sys.executable)
        return record.stat().st_mtime > 0

    assert not is_checked_after_changing("bin")
    assert is_checked_after_changing("site-packages")
