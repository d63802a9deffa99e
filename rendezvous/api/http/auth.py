"""API key authentication.

The ledger stores only hashes, so a stolen database reveals no keys. Lookups are cached: a key revoked through this root
stops working immediately, and one revoked through another root or the command line within ``CACHE_S``.
"""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Final

import attrs

from rendezvous.api.http.request import Caller
from rendezvous.ledger.models.admin_ops import PutInvite
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.suspension import KEY_SUSPENDED
from swarm.model import Refusal, RefusalCode, Role

if TYPE_CHECKING:
    from rendezvous.ledger.ledger import Ledger
    from rendezvous.ledger.reader import LedgerReader
    from rendezvous.ledger.readers.workers import KeyRow

#: Cache lifetime of a lookup, and so the longest that a revoked key keeps working.
CACHE_S: Final = 5.0
MAX_CACHED: Final = 10_000
MAX_KEY_CHARS: Final = 128
#: Marks an invite for computing. Only the join page reads it, so a link cannot make a worker accept code.
COMPUTE_INVITE_PREFIX: Final = "compute-"
UNKNOWN_KEY: Final = Refusal(
    RefusalCode.UNAUTHORIZED, "unknown API key; check that it is complete and belongs to this swarm"
)
_PREFIX: Final = {Role.WORKER: "swk_", Role.REQUESTER: "srq_", Role.OPERATOR: "sop_"}


def new_key(role: Role) -> str:
    """Generate a 256-bit API key. Its prefix identifies the role to people and secret scanners."""
    return _PREFIX[role] + secrets.token_urlsafe(32)


def new_invite_secret(*, is_compute: bool) -> str:
    return (COMPUTE_INVITE_PREFIX if is_compute else "") + secrets.token_urlsafe(16)


def new_invite(
    *, uses: int, expires_in_s: float, who: str | None = None, is_compute: bool = False
) -> tuple[str, PutInvite]:
    """Return a new invite's secret and the operation that stores its hash."""
    secret = new_invite_secret(is_compute=is_compute)
    return secret, PutInvite(digest=digest_of(secret), uses=uses, expires_in_s=expires_in_s, who=who)


def digest_of(secret: str) -> bytes:
    """Hash an API key or invite for storage. Both are random, so a plain hash is sufficient."""
    return hashlib.sha256(secret.encode()).digest()


def bearer(header: str | None) -> str | None:
    """Return the bearer token of an ``Authorization`` header, or None."""
    if header is None:
        return None
    scheme, _, key = header.partition(" ")
    key = key.strip()
    if scheme.lower() != "bearer" or not key or len(key) > MAX_KEY_CHARS:
        return None
    return key


@attrs.define
class _CacheEntry:
    caller: Caller | Refusal
    expires_at: float


class Keys:
    """Cached API key lookups.

    Args:
        ledger: stores the key hashes.
        clock: returns monotonic time.
    """

    def __init__(self, ledger: Ledger, *, clock: Callable[[], float]) -> None:
        self._ledger = ledger
        self._clock = clock
        self._cache: dict[bytes, _CacheEntry] = {}

    async def caller(self, key: str | None) -> Caller | Refusal:
        """Authenticate an API key."""
        if key is None:
            return Refusal(RefusalCode.UNAUTHORIZED, "send your API key as 'Authorization: Bearer KEY'")
        try:
            digest = digest_of(key)
        except UnicodeEncodeError:
            return Refusal(RefusalCode.UNAUTHORIZED, "the API key contains invalid characters; copy it again")
        return await self.caller_by_digest(digest)

    async def caller_by_digest(self, digest: bytes) -> Caller | Refusal:
        """Authenticate an API key by its hash."""
        now = self._clock()
        entry = self._cache.get(digest)
        if entry is not None and entry.expires_at > now:
            return entry.caller
        row, is_suspended = await self._ledger.read(lambda reader: _look_up(reader, digest), brief=True)
        if row is None:  # not cached, so that guessed keys cannot evict valid ones
            self._cache.pop(digest, None)
            return UNKNOWN_KEY
        if is_suspended:  # not cached, so that the key works as soon as it is confirmed
            return KEY_SUSPENDED
        caller: Caller | Refusal
        if row.revoked:
            caller = _revoked_error(row)
        else:
            worker = WorkerRef(row.owner, row.instance) if row.role is Role.WORKER and row.instance else None
            caller = Caller(digest=digest, role=row.role, owner=row.owner, worker=worker, payout=row.payout)
        if len(self._cache) >= MAX_CACHED:
            self._cache.clear()
        self._cache[digest] = _CacheEntry(caller, now + CACHE_S)
        return caller

    async def find_digest(self, prefix: bytes) -> bytes | None:
        """Return the hash that starts with these bytes. A revoked key has one too, so that its user learns why."""
        return await self._ledger.read(lambda reader: reader.find_key_digest(prefix), brief=True)

    async def find_invalid(self, digests: Collection[bytes]) -> dict[bytes, Refusal]:
        """Return the keys among these that are no longer valid. The valid ones cost one query in total."""
        valid = await self._ledger.read(lambda reader: reader.valid_key_digests())
        callers = {digest: await self.caller_by_digest(digest) for digest in digests if digest not in valid}
        return {digest: caller for digest, caller in callers.items() if isinstance(caller, Refusal)}

    def clear_cache(self) -> None:
        """Clear the cache after keys were replaced or revoked."""
        self._cache.clear()


def _look_up(reader: LedgerReader, digest: bytes) -> tuple[KeyRow | None, bool]:
    row = reader.key(digest)
    return row, row is not None and reader.is_suspended(row)


def _revoked_error(row: KeyRow) -> Refusal:
    if row.revoked_why is None:
        return Refusal(RefusalCode.KEY_REVOKED, "this API key was revoked; contact the operator")
    return Refusal(
        RefusalCode.KEY_REVOKED,
        f"this API key was revoked by {row.revoked_by}: {row.revoked_why}",
        details={"why": row.revoked_why},
    )
