"""SQL identifiers for user-supplied table and column names."""

from __future__ import annotations

import hashlib


def quote_identifier(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def hash_suffix(name: str) -> str:
    """Return a suffix that keeps a name unique if the database truncates it or ignores its case."""
    return f"_{hashlib.sha256(name.encode()).hexdigest()[:6]}"
