"""The DHT record of a swarm's root URLs, signed by the swarm's key and stored under that key's ID.

It is an IPNS record (specs.ipfs.tech/ipns/ipns-record) with the URLs in its extensible data. Any DHT server, even one
that does not know this use, therefore verifies the signature and keeps the highest sequence number. The high bits of
that number are the ledger's term, so a restored root always overrides the old instance.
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
from swarm.wire import MAX_ROOT_URL_CHARS

log = structlog.get_logger(__name__)

#: A root republishes its record every five minutes.
VALID_FOR_S: Final = 2 * 86_400
MAX_URLS: Final = 8
#: An IPNS value must be a path. This one refers to empty content.
NO_CONTENT: Final = b"/ipfs/bafkqaaa"
URLS_FIELD: Final = "_doors"
#: The term and the low half of the sequence number are both Unix times, which fit in 32 bits until 2106.
TERM_SHIFT: Final = 32

_RootUrls = Annotated[
    tuple[Annotated[str, Meta(max_length=MAX_ROOT_URL_CHARS)], ...], Meta(min_length=1, max_length=MAX_URLS)
]


def key_of_root(key_id: str) -> str:
    """Return the DHT key of a swarm's root record."""
    return f"/ipns/{key_id}"


@attrs.frozen
class RootRecord:
    """The data that a root needs to publish its record.

    Args:
        urls: the swarm's root URLs.
        seed: the swarm's 32-byte Ed25519 private key.
        term: the ledger's term.
    """

    urls: tuple[str, ...]
    seed: bytes = attrs.field(repr=False)
    term: int

    @property
    def key_id(self) -> str:
        """The ID of the swarm's key."""
        return peer_id_from_seed(self.seed)

    def record(self) -> bytes:
        """Sign and serialise a record for the current time."""
        now = time.time()
        data = cbor2.dumps(
            {
                "Value": NO_CONTENT,
                "Sequence": self.term << TERM_SHIFT | int(now),
                "Validity": format_time_rfc3339(datetime.fromtimestamp(now + VALID_FOR_S, UTC)).encode(),
                "ValidityType": 0,
                URLS_FIELD: self.urls[:MAX_URLS],
            },
            canonical=True,
        )
        return IpnsEntry(data=data, signatureV2=sign(self.seed, SIGNATURE_PREFIX + data)).SerializeToString()


@attrs.frozen
class RootLocation:
    """The contents of a verified root record.

    Args:
        urls: the swarm's root URLs.
        term: the ledger's term.
    """

    urls: tuple[str, ...]
    term: int


def latest_of(key_id: str, records: Iterable[bytes]) -> RootLocation | None:
    """Parse the newest unexpired record signed by this key, or return None if there is none."""
    key, validator = key_of_root(key_id), IPNSValidator()
    valid = []
    for record in records:
        try:
            validator.validate(key, record)
            data = cbor2.loads(IpnsEntry.FromString(record).data)
            location = RootLocation(msgspec.convert(data.get(URLS_FIELD), _RootUrls), data["Sequence"] >> TERM_SHIFT)
        except (InvalidRecordType, msgspec.ValidationError, ValueError) as exc:  # 0.8.1 parses dates unverified
            log.debug("root_record_ignored", key_id=key_id, reason=str(exc))
        else:
            valid.append((record, location))
    return valid[validator.select(key, [record for record, _ in valid])][1] if valid else None
