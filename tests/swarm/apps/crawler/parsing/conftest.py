import pytest

from harness.forked_parsers import SERVER_VARIABLE


@pytest.fixture(autouse=True)
def _start_real_parsers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Start each parser in a new interpreter, as outside of tests."""
    monkeypatch.delenv(SERVER_VARIABLE, raising=False)
