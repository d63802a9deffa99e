"""A file of recently seen peers, for rejoining the swarm while the root is down.

The JSON file is replaced atomically. Its entries are only hints, and an invalid file is ignored.
"""

from __future__ import annotations

import time
from collections import OrderedDict
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Annotated, Final

import msgspec
import structlog
from msgspec import Meta

from swarm.errors import MalformedInput
from swarm.system.files.atomic import write_private
from swarm.wire import MultiaddrText, PeerIdText, decode

log = structlog.get_logger(__name__)

#: Enough to rejoin, in a file of at most about 100 KiB. The least recently seen peer is evicted first.
MAX_KNOWN: Final = 256
MAX_ADDRESSES: Final = 8
MAX_FILE_BYTES: Final = 1024 * 1024
#: Older entries have probably left or moved, and would be dialled in vain at every start.
MAX_AGE_DAYS: Final = 30
DAY_S: Final = 86_400


class KnownPeer(msgspec.Struct, frozen=True):
    """A previously connected peer.

    Attributes:
        vouched: the addresses came from mDNS or a root.
        found_by: how the peer was found when it was last connected. See ``swarm.wire.network``.
        met_on: the day when it was last seen, counted from 1970. None in files from older releases.
    """

    id: PeerIdText
    addrs: Annotated[tuple[MultiaddrText, ...], Meta(max_length=MAX_ADDRESSES)]
    vouched: bool = False
    found_by: str | None = None
    met_on: int | None = None


class KnownPeers:
    """The known peers. Iteration starts with the most recently seen.

    Args:
        path: the file, or None to disable persistence.
        wall: returns the Unix time.
    """

    def __init__(self, path: Path | None, *, wall: Callable[[], float] = time.time) -> None:
        self._path = path
        self._wall = wall
        self._peers: OrderedDict[str, KnownPeer] = OrderedDict()
        self._saved: tuple[KnownPeer, ...] = ()
        if path is not None:
            self._load(path)

    def _load(self, path: Path) -> None:
        try:
            with path.open("rb") as file:
                content = file.read(MAX_FILE_BYTES + 1)
            peers = decode(content, tuple[KnownPeer, ...], max_bytes=MAX_FILE_BYTES)
        except FileNotFoundError:
            return
        except (OSError, MalformedInput) as exc:
            log.warning("known_peers_ignored", path=str(path), reason=str(exc))
            return
        today = self._today()
        for peer in peers[-MAX_KNOWN:]:
            if peer.met_on is None or today - peer.met_on <= MAX_AGE_DAYS:
                self._peers[peer.id] = msgspec.structs.replace(
                    peer, met_on=today if peer.met_on is None else peer.met_on
                )
        self._saved = tuple(self._peers.values())

    def _today(self) -> int:
        return int(self._wall() // DAY_S)

    def __iter__(self) -> Iterator[KnownPeer]:
        return iter(tuple(reversed(self._peers.values())))

    def note(
        self,
        peer_id: str,
        addresses: tuple[str, ...],
        *,
        vouched: bool,
        found_by: str | None = None,
    ) -> None:
        """Add or refresh a connected peer. Without ``found_by``, its discovery method is kept."""
        if not addresses:
            return
        previous = self._peers.get(peer_id)
        if previous is not None and found_by is None:
            found_by = previous.found_by
        self._peers[peer_id] = KnownPeer(
            id=peer_id,
            addrs=addresses[:MAX_ADDRESSES],
            vouched=vouched,
            found_by=found_by,
            met_on=self._today(),
        )
        self._peers.move_to_end(peer_id)
        if len(self._peers) > MAX_KNOWN:
            self._peers.popitem(last=False)

    def save(self) -> None:
        """Write the file if it has changed. This blocks. Write errors are logged instead of raised."""
        peers = tuple(self._peers.values())
        if self._path is None or peers == self._saved:
            return
        try:
            self._path.parent.mkdir(parents=True, exist_ok=True)
            write_private(self._path, msgspec.json.encode(peers))
        except OSError as exc:
            log.warning("known_peers_not_saved", path=str(self._path), reason=str(exc))
        else:
            self._saved = peers
