"""The list of installed packages follows changes, as after ``%pip install`` in a notebook."""

import os

from swarm.apps.functions.distributions import list_installed


def test_a_package_that_is_installed_later_is_listed(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    os.utime(tmp_path, (0, 0))
    assert "tinymath" not in list_installed()

    (tmp_path / "tinymath-1.0.dist-info").mkdir()

    assert list_installed()["tinymath"].version == "1.0"
