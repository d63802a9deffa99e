"""The command line beside a door that answers."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from swarm.cli.base import run
from swarm.cli.swarm import cli
from tests.command import Said, Swarm
from tests.fake_api import KEY, FakeDoor


@pytest.fixture
def door() -> FakeDoor:
    return FakeDoor()


@pytest.fixture
def url(door: FakeDoor, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[str]:
    """The address of a door that answers, in the environment with alice's key; files go to the test's directory."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    with door.served() as served:
        monkeypatch.setenv("SWARM_URL", served)
        monkeypatch.setenv("SWARM_KEY", KEY)
        yield served


@pytest.fixture
def swarm(url: str, capsys: pytest.CaptureFixture[str]) -> Swarm:
    def call(*arguments: str) -> Said:
        code = run(cli, arguments, program="swarm")
        said = capsys.readouterr()
        return Said(code=code, out=said.out, err=said.err)

    return call
