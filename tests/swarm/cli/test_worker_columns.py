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


def test_the_roots_totals_replace_a_workers_own_count(monkeypatch):
    printed = []
    monkeypatch.setattr(status, "print_table", lambda columns, rows, **_: printed.extend([columns, *rows]))
    worker = {"address": "0x" + "a1" * 20, "stats": {"tasks_done": 3}}
    status._print_workers([worker | {"credit": {"tasks": 1204, "time_s": 150.0}}, worker])
    columns, *rows = printed
    assert [(row[columns.index("done")], row[-1]) for row in rows] == [(1204, "2.5 min"), (0, "0 ms")]
