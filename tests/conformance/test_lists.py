"""Real-world URL list files and the tasks they must produce. The cases are in ``lists/cases.toml``."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from swarm.cli.base import run
from swarm.cli.commands import cli
from tests.fake_api import KEY, FakeApi

LISTS = Path(__file__).parent / "lists"


class Expected(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A task's URL, and the other cells of its rows."""

    url: str
    rows: list[dict[str, str]] = []


class Case(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A list file with its expected ``tasks``, or an ``error`` that prevents submission.

    Args:
        source: The report that the case is based on.
        arguments: Additional command-line arguments.
        notice: Text that must appear on stderr.
    """

    name: str
    file: str
    about: str
    source: str | None = None
    arguments: tuple[str, ...] = ()
    tasks: list[Expected] = []
    notice: str | None = None
    error: str | None = None


CASES = msgspec.toml.decode((LISTS / "cases.toml").read_bytes(), type=dict[str, list[Case]])["case"]


@pytest.fixture
def api(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[FakeApi]:
    """A fake API server, configured in the environment. The lists are in the working directory."""
    monkeypatch.chdir(LISTS)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    api = FakeApi()
    with api.served() as url:
        monkeypatch.setenv("SWARM_URL", url)
        monkeypatch.setenv("SWARM_KEY", KEY)
        yield api


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_list_is_submitted_or_rejected(api: FakeApi, case: Case, capsys: pytest.CaptureFixture[str]) -> None:
    code = run(cli, ["submit", case.file, *case.arguments], program="swarm")

    err = capsys.readouterr().err
    submitted: list[Any] = [
        Expected(task["urls"][0], task.get("meta", {}).get("_rows", [])) for task in api.tasks.values()
    ]
    assert submitted == case.tasks, err
    if case.error is not None:
        assert f"error: {case.error}" in err
        assert len(err.splitlines()) < 10
    assert (code, api.requests == []) == ((2, True) if case.error else (0, False))
    assert (case.notice or "") in err


def test_each_file_has_a_case() -> None:
    assert {case.file for case in CASES} | {"cases.toml"} == {path.name for path in LISTS.iterdir()}
