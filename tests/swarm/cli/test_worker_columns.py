"""The columns of ``swarm workers``."""

import pytest

from swarm.cli.network import status


@pytest.mark.parametrize(("is_terminal", "last"), [(False, "accepts code from"), (True, "memory")])
def test_only_a_terminal_gets_the_memory_column(monkeypatch, capsys, is_terminal, last):
    printed = []
    monkeypatch.setattr("sys.stdout.isatty", lambda: is_terminal)
    monkeypatch.setattr(status, "print_table", lambda columns, rows, **_: printed.extend(columns))
    worker = {"address": "0x" + "a1" * 20, "active_calls": 0, "kinds": {"fn.code": "1"}, "memory_bytes": 10**9}
    status._print_workers([worker])
    assert printed[-3:] == ["cores busy", "functions", last]
