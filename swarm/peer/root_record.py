"""Where a swarm's doors are, as a record of the DHT: signed by the swarm's key, and found by its id.

It is an IPNS record (specs.ipfs.tech/ipns/ipns-record) with the doors in its extensible data. So whoever keeps one for
others checks who signed it, also in versions that don't know what it is for, and replaces it by a higher sequence
number alone. That begins with the ledger's term: an old copy of a root that was restored elsewhere never wins.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Annotated, Final

import attrs
import cbor2
import msgspec
import structlog
from libp2p.kad_dht.common import format_time_rfc3339
from libp2p.records.ipns import SIGNATURE_PREFIX, IPNSValidator
from libp2p.records.pb.ipns_pb2 import IpnsEntry
from libp2p.records.utils import InvalidRecordType
from msgspec import Meta

from swarm.protocol.signing import peer_id_from_seed, sign
from swarm.wire import MAX_DOOR_CHARS

__all__ = ["Doors", "Found", "key_of_root", "latest_of"]

log = structlog.get_logger(__name__)

#: A root says it again every five minutes; after two days without one its record is no longer taken.
VALID_FOR_S: Final = 2 * 86_400
#: Doors that one record names.
MAX_DOORS: Final = 8
#: A record needs a path as its value; this one is the empty content.
NO_CONTENT: Final = b"/ipfs/bafkqaaa"
DOORS: Final = "_doors"
#: A term is a time, as what follows it in the sequence number: seconds since 1970, which 32 bits hold until 2106.
TERM_SHIFT: Final = 32

_DoorTexts = Annotated[
    tuple[Annotated[str, Meta(max_length=MAX_DOOR_CHARS)], ...], Meta(min_length=1, max_length=MAX_DOORS)
]


def key_of_root(key_id: str) -> str:
    """The DHT key of the record by this swarm's key."""
    return f"/ipns/{key_id}"


@attrs.frozen
class Doors:
    """What a root says of where it is.

    Args:
        urls: the swarm's doors.
        seed: the swarm's Ed25519 key, 32 bytes, secret.
        term: of its ledger.
    """

    urls: tuple[str, ...]
    seed: bytes = attrs.field(repr=False)
    term: int

    @property
    def key_id(self) -> str:
        """The id of the swarm's key."""
        return peer_id_from_seed(self.seed)

    def record(self) -> bytes:
        """The signed record of now."""
        now = time.time()
        data = cbor2.dumps(
            {
                "Value": NO_CONTENT,
                "Sequence": self.term << TERM_SHIFT | int(now),
                "Validity": format_time_rfc3339(datetime.fromtimestamp(now + VALID_FOR_S, UTC)).encode(),
                "ValidityType": 0,
                DOORS: self.urls[:MAX_DOORS],
            },
            canonical=True,
        )
        return IpnsEntry(data=data, signatureV2=sign(self.seed, SIGNATURE_PREFIX + data)).SerializeToString()


@attrs.frozen
class Found:
    """What a root said last of where it is.

    Args:
        urls: the swarm's doors.
        term: of its ledger.
    """

    urls: tuple[str, ...]
    term: int


def latest_of(key_id: str, records: Iterable[bytes]) -> Found | None:
    """What the latest of these records says; None where none is by this key and still valid."""
    key, validator = key_of_root(key_id), IPNSValidator()
    valid = []
    for record in records:
        try:
            validator.validate(key, record)
            data = cbor2.loads(IpnsEntry.FromString(record).data)
            found = Found(msgspec.convert(data.get(DOORS), _DoorTexts), data["Sequence"] >> TERM_SHIFT)
        except (InvalidRecordType, msgspec.ValidationError, ValueError) as fault:  # 0.8.1 reads times before signatures
            log.debug("root_record_ignored", key_id=key_id, reason=str(fault))
        else:
            valid.append((record, found))
    return valid[validator.select(key, [record for record, _ in valid])][1] if valid else None
