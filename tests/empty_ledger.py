"""A ledger without tasks as a file, made once: creating its tables anew takes 0.2 s, and most tests begin with that."""

from __future__ import annotations

import functools
import tempfile
from pathlib import Path

from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.migrate import migrate


def write_empty_ledger(path: Path) -> None:
    """Put one at a path where none is."""
    with path.open("xb") as file:
        file.write(_empty_ledger())


@functools.cache
def _empty_ledger() -> bytes:
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "ledger.sqlite")
        engine = open_engine(str(path))
        migrate(engine)
        engine.dispose()
        assert [each.name for each in path.parent.iterdir()] == [path.name], "the log isn't written back"
        return path.read_bytes()
