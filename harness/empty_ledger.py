"""A cached empty SQLite ledger. Most tests need one, and creating the tables takes 0.2 s."""

from __future__ import annotations

import functools
import tempfile
from pathlib import Path

from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.migrate import migrate


def write_empty_ledger(path: Path) -> None:
    """Create an empty ledger at a path that must not exist yet."""
    with path.open("xb") as file:
        file.write(_empty_ledger())


@functools.cache
def _empty_ledger() -> bytes:
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "ledger.sqlite")
        engine = open_engine(str(path))
        migrate(engine)
        engine.dispose()
        assert [entry.name for entry in path.parent.iterdir()] == [path.name], "the WAL was not checkpointed"
        return path.read_bytes()
