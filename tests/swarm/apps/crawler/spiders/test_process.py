"""Tests of finding the Python that has a project's Scrapy."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from swarm.apps.crawler.spiders.process import find_python
from swarm.errors import ConfigurationError


def make_environment(prefix: Path, script: str = "") -> str:
    (prefix / "bin").mkdir(parents=True)
    for name in ("python", "scrapy"):
        (prefix / "bin" / name).write_text(script)
        (prefix / "bin" / name).chmod(0o755)
    return str(prefix / "bin/python")


def test_candidates_are_tried_in_order(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "scrapy.cfg").touch()
    (tmp_path / "spiders").mkdir()
    monkeypatch.chdir(tmp_path / "spiders")
    environment = {"PATH": str(tmp_path / "global/bin"), "VIRTUAL_ENV": str(tmp_path / "active")}
    assert find_python(None, environment) == sys.executable
    for name in ("global", "venv", ".venv", "active"):
        python = make_environment(tmp_path / name)
        assert find_python(None, environment) == python
    assert find_python(str(tmp_path / "venv"), environment) == str(tmp_path / "venv/bin/python")
    with pytest.raises(ConfigurationError, match="is not a Python interpreter"):
        find_python(str(tmp_path / "spiders"), environment)


@pytest.mark.parametrize(
    "script",
    [
        "#!/opt/python3/my env/bin/python3.12 -E\n",
        '#!/bin/sh\n\'\'\'exec\' "/opt/python3/my env/bin/python3.12" "$0" "$@"\n',
        "#!/bin/sh\n'''exec' '/opt/python3/my env/bin/python3.12' \"$0\" \"$@\"\n",
    ],
)
def test_interpreter_is_read_from_the_scrapy_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: str
) -> None:
    monkeypatch.chdir(tmp_path)
    make_environment(tmp_path, script)
    assert find_python(None, {"PATH": str(tmp_path / "bin")}) == "/opt/python3/my env/bin/python3.12"
