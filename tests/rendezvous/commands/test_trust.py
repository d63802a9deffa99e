"""Tests of the ``swarm-root trust`` commands."""

from __future__ import annotations

from pathlib import Path

import pytest

from rendezvous.cli import run
from rendezvous.commands.base import read_ledger
from rendezvous.directory import open_directory
from rendezvous.settings import RootSettings


def test_repeated_revoke_says_that_the_invite_may_be_revoked(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    data = ["--data", str(tmp_path)]
    with open_directory(tmp_path) as directory:
        directory.save(url="http://127.0.0.1:8765", name=None, p2p_port=None)
    assert run(["invite", "--trusted", *data]) == 0
    capsys.readouterr()
    assert run(["trust", "list", *data]) == 0
    invite_id = capsys.readouterr().out.splitlines()[-1].split()[0]

    assert run(["trust", "revoke", invite_id, *data]) == 0
    assert run(["trust", "revoke", invite_id, *data]) == 2
    assert "already revoked" in capsys.readouterr().err


def test_invite_is_recorded_in_the_audit_log(tmp_path: Path) -> None:
    with open_directory(tmp_path) as directory:
        directory.save(url="http://127.0.0.1:8765", name=None, p2p_port=None)
    assert run(["invite", "--uses", "3", "--data", str(tmp_path)]) == 0

    (entry,) = read_ledger(RootSettings(data=tmp_path), lambda reader: reader.operations())
    assert (entry.who, entry.act, entry.subject) == ("operator", "invited", "3 workers")
