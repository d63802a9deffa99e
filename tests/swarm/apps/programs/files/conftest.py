import pytest

from swarm.apps.programs import notices
from swarm.apps.programs.receiving import returned_files


@pytest.fixture
def new_program(tmp_path, monkeypatch):
    """Forget what earlier tests have received and announced."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr(returned_files, "_program", returned_files._Program())
    monkeypatch.setattr(notices.NOTICES, "_messages", set())
