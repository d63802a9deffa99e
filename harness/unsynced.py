"""SQLite ledgers that do not wait for the disk, like the PostgreSQL cluster of the tests.

Syncing only affects what survives a power failure. A killed process loses no commit, because the kernel has its writes.
"""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.db import sqlite

#: The settings outside of tests.
DURABLE_PRAGMAS: Final = sqlite._WRITER_PRAGMAS


def skip_ledger_syncs() -> None:
    """Turn off syncing for the ledgers that this process and its forks open."""
    sqlite._WRITER_PRAGMAS = (*DURABLE_PRAGMAS, "synchronous=OFF")  # type: ignore[misc, assignment]
