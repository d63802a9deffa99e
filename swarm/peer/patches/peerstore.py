"""Resource limits for py-libp2p's peer store.

Any peer can add hundreds of peers through a lookup response, or thousands of addresses through identify. 0.8.1 stores
them all and deduplicates in quadratic time, which blocks the event loop for 4 s on 64 KiB of addresses. At 1,000 peers
it evicts entries without an address first. That includes the local entry with the private key, after which nothing can
be signed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from libp2p.peer.envelope import Envelope
from libp2p.peer.id import ID
from libp2p.peer.peerstore import PeerStore
from multiaddr import Multiaddr

#: A lookup in a large swarm encounters a few hundred peers.
MAX_PEERS: Final = 4096
#: The number and size of addresses per peer. Kubo on a server has about ten.
MAX_ADDRESSES: Final = 32
MAX_ADDRESS_BYTES: Final = 128
#: The number and length of protocols per peer. Kubo lists thirty.
MAX_PROTOCOLS: Final = 128
MAX_PROTOCOL_CHARS: Final = 256
#: Enough for a signed record with 32 addresses.
MAX_RECORD_BYTES: Final = 8 * 1024


class HardenedPeerStore(PeerStore):
    """A bounded peer store.

    Args:
        own: the local peer, which is never evicted.
        is_connected: checks whether a peer is connected. Connected peers are not evicted either.
    """

    def __init__(self, own: ID, is_connected: Callable[[ID], bool]) -> None:
        super().__init__(max_records=MAX_PEERS, max_peers=MAX_PEERS)
        self._own = own
        self._is_connected = is_connected

    def _enforce_peer_limit(self) -> None:
        surplus = len(self.peer_data_map) - self.max_peers
        for peer in list(self.peer_data_map) if surplus > 0 else ():
            if surplus <= 0:
                return
            if peer != self._own and not self._is_connected(peer):
                del self.peer_data_map[peer]
                self.peer_record_map.pop(peer, None)
                surplus -= 1

    def add_addrs(self, peer_id: ID, addrs: Sequence[Multiaddr], ttl: int = 0) -> None:
        """Add addresses, retaining only the newest ones."""
        usable = [address for address in addrs[:MAX_ADDRESSES] if len(address.to_bytes()) <= MAX_ADDRESS_BYTES]
        super().add_addrs(peer_id, usable, ttl)
        known = self.peer_data_map.get(peer_id)
        if known is not None and len(known.addrs) > MAX_ADDRESSES:
            del known.addrs[:-MAX_ADDRESSES]

    def add_protocols(self, peer_id: ID, protocols: Sequence[str]) -> None:
        """Add protocols, with the limit applied to the combined list."""
        known = self.peer_data_map.get(peer_id)
        existing = known.protocols if known is not None else []
        self.set_protocols(peer_id, list(dict.fromkeys([*existing, *protocols])))

    def set_protocols(self, peer_id: ID, protocols: Sequence[str]) -> None:
        names = [str(protocol) for protocol in protocols[:MAX_PROTOCOLS] if len(protocol) <= MAX_PROTOCOL_CHARS]
        super().set_protocols(peer_id, names)
        if len(self.peer_data_map) > self.max_peers:
            self._enforce_peer_limit()

    def consume_peer_record(self, envelope: Envelope, ttl: int) -> bool:
        """Store a signed peer record. Reject an oversized one, and ignore an outdated one.

        0.8.1 rejects an outdated record along with the message that carried it, which silences a peer for two hours
        after its clock is set back.
        """
        payload: Any = envelope.raw_payload
        if len(payload) > MAX_RECORD_BYTES:
            return False
        record = envelope.record()
        newest = self.peer_record_map.get(record.peer_id)
        is_old = newest is not None and newest.seq > record.seq
        return is_old or super().consume_peer_record(envelope, ttl)
