"""The number of rows that each statement reads, according to PostgreSQL's ``auto_explain``."""

from __future__ import annotations

import contextlib
import json
import re
from collections import Counter
from collections.abc import Iterator
from typing import Any

from harness.services.postgres import Postgres

SETTINGS = {
    "session_preload_libraries": "auto_explain",
    "auto_explain.log_min_duration": "1",  # in ms; a faster statement cannot have read much
    "auto_explain.log_analyze": "on",
    "auto_explain.log_timing": "off",
    "auto_explain.log_format": "json",
}


@contextlib.contextmanager
def explain_statements(postgres: Postgres) -> Iterator[Counter[str]]:
    """Analyse the statements of new sessions. Afterwards, the result has the most rows that each one read at once."""
    log, rows_read = postgres.directory / "log", Counter[str]()
    for name, value in SETTINGS.items():
        postgres.execute(f"ALTER ROLE root SET {name} = '{value}'")
    start = log.stat().st_size
    yield rows_read
    postgres.execute("ALTER ROLE root RESET ALL")
    for text in re.findall(rb"plan:\n(\t\{\n.*?\n\t\})", log.read_bytes()[start:], re.DOTALL):
        entry = json.loads(text)
        sql = " ".join(entry["Query Text"].split())
        rows_read[sql] = max(rows_read[sql], count_rows_read(entry["Plan"]))


def count_rows_read(node: dict[str, Any]) -> int:
    rows = 0
    if "Relation Name" in node:
        rows = (node["Actual Rows"] + node.get("Rows Removed by Filter", 0)) * node["Actual Loops"]
    return rows + sum(map(count_rows_read, node.get("Plans", ())))
