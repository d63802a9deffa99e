"""The fixture that runs ledger tests on both SQLite and PostgreSQL."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from harness.services.postgres import find_binary


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.postgres)])
def database(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """Return the location of a ledger, once per database type."""
    if request.param == "sqlite":
        return str(tmp_path / "ledger.sqlite")
    url: str = request.getfixturevalue("postgres_database")
    # Debian's pg_dump, pg_restore and psql are Perl wrappers, which take longer to start than the programs.
    monkeypatch.setenv("PATH", str(find_binary("pg_dump").parent), prepend=os.pathsep)
    return url
