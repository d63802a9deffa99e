"""``swarm-root upgrade`` on data from the first release."""

from __future__ import annotations

import sqlite3
from pathlib import Path

import pytest

from rendezvous.cli import run
from tests.upgrade.snapshot import Snapshot, check


@pytest.mark.slow
def test_upgrade_creates_a_restorable_backup(
    stored: Path, snapshot: Snapshot, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    backup, new = tmp_path / "backup", tmp_path / "new"
    upgrade = ["upgrade", str(backup), "--data", str(stored)]
    assert run(upgrade) == 0
    output = capsys.readouterr().out
    assert "has schema 0013; pending migrations: 0014" in output
    assert f"swarm-root migrate --data {stored} restore {backup / 'ledger.before-0014'}" in output
    check(snapshot, str(stored / "ledger.sqlite"))
    assert run(["backup", str(backup), "--data", str(stored)]) == 0  # must keep the pre-upgrade copy
    connection = sqlite3.connect(backup / "ledger.before-0014")
    assert connection.execute("SELECT version_num FROM alembic_version").fetchone() == ("0013",)
    connection.close()

    assert run(upgrade) == 0
    assert "nothing to do" in capsys.readouterr().out
    assert run(["restore", str(backup), "--data", str(new)]) == 0
    check(snapshot, str(new / "ledger.sqlite"))
