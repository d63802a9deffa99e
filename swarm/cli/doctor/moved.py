"""Discovery of a root that was moved or restored to another machine."""

from __future__ import annotations

import secrets
import shutil
import sqlite3
import tempfile
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

from swarm.errors import ConfigurationError
from swarm.protocol.identity import read_private
from swarm.protocol.signing import peer_id_from_seed

#: The user is waiting, and online peers respond within a second or two.
SEARCH_TIMEOUT_S: Final = 5.0


def successor_of(path: Path, url: str) -> str | None:
    """Return the URL of the root that replaced a stopped one, or None if no peer knows of one.

    Args:
        path: The stopped root's data directory.
        url: Its last URL.
    """
    term, peers_file = _read_term(path / "ledger.sqlite"), path / "peers.json"
    if term is None or not peers_file.exists():
        return None
    try:
        seed = bytes.fromhex((read_private(path / "swarm.key") or b"").decode().strip())
        location = _search(seed, peers_file, url)
    except (ConfigurationError, OSError, ValueError):  # other checks report unreadable files
        return None
    return location[0] if location is not None and location[1] > term else None


def _search(seed: bytes, peers_file: Path, url: str) -> tuple[str, int] | None:
    """Look up the root's URL and term in the DHT."""
    import trio

    from swarm.peer.root_search import search_root
    from swarm.system.process.logs import configure_fallback, quieten_libraries
    from swarm.worker.p2p import listen_by_default

    configure_fallback("error")  # keep log lines out of the findings
    quieten_libraries()
    with tempfile.TemporaryDirectory() as scratch:  # never write to the directory being checked
        copy = Path(shutil.copy(peers_file, scratch))
        search = partial(
            search_root,
            peer_id_from_seed(seed),
            seed=secrets.token_bytes(32),
            listen=listen_by_default(url),
            known_peers=copy,
            timeout_s=SEARCH_TIMEOUT_S,
        )
        location = trio.run(search)
    return (location.urls[0], location.term) if location is not None else None


def _read_term(ledger: Path) -> int | None:
    """Return a ledger's term, or None if the file is missing or unreadable."""
    if not ledger.exists():
        return None
    try:
        with closing(sqlite3.connect(f"{ledger.absolute().as_uri()}?mode=ro", uri=True)) as connection:
            row = connection.execute("SELECT value FROM counters WHERE name = 'term'").fetchone()
    except sqlite3.Error:
        return None
    return 0 if row is None else int(row[0])
