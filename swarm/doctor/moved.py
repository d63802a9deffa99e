"""Where a root went whose data directory is still here: restored on another machine, or moved there."""

from __future__ import annotations

import shutil
import sqlite3
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Final

from swarm.errors import ConfigurationError
from swarm.protocol.identity import read_private

__all__ = ["successor_of"]

#: Somebody waits for the answer, and the peers that are there give it within a second or two.
SEARCH_S: Final = 5.0


def successor_of(path: Path, url: str) -> str | None:
    """The door of the root that was restored later than the one that is stopped here; None where nobody says so.

    Args:
        path: its data directory.
        url: where its door was.
    """
    term, known = _term(path / "ledger.sqlite"), path / "peers.json"
    if term is None or not known.exists():
        return None
    try:
        seed = bytes.fromhex((read_private(path / "swarm.key") or b"").decode().strip())
        found = _search(seed, known, url)
    except (ConfigurationError, OSError, ValueError):  # other checks say what is wrong with the files
        return None
    return found[0] if found is not None and found[1] > term else None


def _search(seed: bytes, known: Path, url: str) -> tuple[str, int] | None:
    """The door that the DHT names, and its ledger's term."""
    import secrets
    from functools import partial

    import trio

    from swarm.logs import quieten_libraries, write_unless_done
    from swarm.peer.root_search import search_root
    from swarm.protocol.signing import peer_id_from_seed
    from swarm.worker.p2p import listen_by_default

    write_unless_done("error")  # the findings are what is read
    quieten_libraries()
    with tempfile.TemporaryDirectory() as ours:  # nothing is written into the directory that is looked at
        copy = Path(shutil.copy(known, ours))
        search = partial(
            search_root,
            peer_id_from_seed(seed),
            seed=secrets.token_bytes(32),
            listen=listen_by_default(url),
            known_peers=copy,
            timeout_s=SEARCH_S,
        )
        found = trio.run(search)
    return (found.urls[0], found.term) if found is not None else None


def _term(ledger: Path) -> int | None:
    """The term of a ledger; None where there is none that can be read here."""
    if not ledger.exists():
        return None
    try:
        with closing(sqlite3.connect(f"{ledger.absolute().as_uri()}?mode=ro", uri=True)) as opened:
            row = opened.execute("SELECT value FROM counters WHERE name = 'term'").fetchone()
    except sqlite3.Error:
        return None
    return 0 if row is None else int(row[0])
