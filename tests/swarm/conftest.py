"""Fixtures that run the ``swarm`` command against a fake API."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from swarm.cli.base import run
from swarm.cli.commands import cli
from tests.command import CommandResult, Swarm
from tests.fake_api import KEY, FakeApi


@pytest.fixture
def api() -> FakeApi:
    return FakeApi()


@pytest.fixture
def url(api: FakeApi, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[str]:
    """Serve the fake API, log in as alice through the environment, and keep all files in ``tmp_path``."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    with api.served() as served:
        monkeypatch.setenv("SWARM_URL", served)
        monkeypatch.setenv("SWARM_KEY", KEY)
        yield served


@pytest.fixture
def swarm(url: str, capsys: pytest.CaptureFixture[str]) -> Swarm:
    def call(*arguments: str) -> CommandResult:
        code = run(cli, arguments, program="swarm")
        captured = capsys.readouterr()
        return CommandResult(code=code, out=captured.out, err=captured.err)

    return call
