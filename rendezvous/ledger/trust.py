"""Invites that make a worker trusted, and the withdrawal of that trust.

A worker is trusted if its address is in ``--trusted-worker`` or has used such an invite. A worker of the root's own
user is recorded as if it had used one. The scheduler grants tasks that require trust only to those workers, and this
module ends their leases when the trust ends. Everything else that gives a worker a job's secrets needs a lease.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation, Value
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.state.audit_log import log_action
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.failures import release_task
from swarm.model import Actor, Address

#: The length of an invite's ID, which is the start of its hash.
_ID_BYTES: Final = 4

_INSERT: Final = Sql("INSERT INTO trusted_invites (digest, expires_at) VALUES (:digest, :expires_at)")
_INSERT_USED: Final = Sql("""
    INSERT INTO trusted_invites (digest, expires_at, address) VALUES (:digest, :now, :address) ON CONFLICT DO NOTHING
""")
#: The same worker may repeat its enrolment, because the first response may have been lost.
_REDEEM: Final = Sql("""
    UPDATE trusted_invites SET address = :address
    WHERE digest = :digest AND (address = :address OR (address IS NULL AND expires_at > :now))
""")
_LIST: Final = Sql("SELECT digest, expires_at, address FROM trusted_invites")
_DELETE_INVITE: Final = Sql("DELETE FROM trusted_invites WHERE digest = :digest")
_DELETE_WORKER: Final = Sql("DELETE FROM trusted_invites WHERE address = :address")
_WAS_REVOKED: Final = Sql("SELECT n FROM acts WHERE act IN ('revoked trust', 'revoked') AND subject = :address LIMIT 1")
_HOLDERS: Final = Sql("SELECT DISTINCT worker FROM tasks WHERE status = 'active'")


class TrustedInvite(Value, frozen=True):
    """An invite that confers trust, and the worker that used it, if any."""

    digest: bytes
    expires_at: float
    address: Address | None

    @property
    def id(self) -> str:
        return format_invite_id(self.digest)


class PutTrustedInvite(Operation[None], frozen=True, kw_only=True):
    """Store an invite that admits one worker and makes it trusted."""

    digest: bytes
    expires_in_s: float
    who: str


class RevokeTrust(Operation[TrustedInvite | None], frozen=True, kw_only=True):
    """Revoke an invite and the trust that it conferred. Returns the invite, or None if there is none."""

    #: The invite's ID, or the address of the worker that used it.
    target: str
    who: str
    why: str


class ReleaseUntrusted(Operation[None], frozen=True, kw_only=True):
    """Requeue the tasks that require trust and are held by workers that ``--trusted-worker`` no longer lists."""


def format_invite_id(digest: bytes) -> str:
    return digest[:_ID_BYTES].hex()


def put_trusted_invite(tx: Transaction, op: PutTrustedInvite) -> None:
    tx.db.run(_INSERT, digest=op.digest, expires_at=tx.now + op.expires_in_s)
    log_action(tx, who=op.who, action="created trusted invite", subject=format_invite_id(op.digest), why="")


def redeem_trusted_invite(tx: Transaction, digest: bytes, address: Address) -> bool:
    """Make a worker trusted. Return False if the invite is invalid."""
    tx.rule_cache.clear_trusted()
    return bool(tx.db.run(_REDEEM, digest=digest, address=address, now=tx.now))


def trust_local_worker(tx: Transaction, address: Address) -> None:
    """Make a worker of the root's own user trusted, unless the operator has ever revoked its trust."""
    if tx.db.rows(_WAS_REVOKED, address=address):
        return
    digest = hashlib.sha256(f"local worker {address}".encode()).digest()
    if tx.db.run(_INSERT_USED, digest=digest, now=tx.now, address=address):
        log_action(tx, who=address, action="became trusted", subject=address, why="it runs as the root's user")
    tx.rule_cache.clear_trusted()


def revoke_trust(tx: Transaction, op: RevokeTrust) -> TrustedInvite | None:
    invites = (TrustedInvite(bytes(digest), expires_at, address) for digest, expires_at, address in tx.db.rows(_LIST))
    invite = next((one for one in invites if op.target.lower() in (one.id, (one.address or one.id).lower())), None)
    if invite is None:
        return None
    tx.db.run(_DELETE_INVITE, digest=invite.digest)
    log_action(tx, who=op.who, action="revoked trust", subject=invite.address or invite.id, why=op.why)
    if invite.address is not None:
        delete_trust(tx, invite.address)
        _release(tx, tx.held(*(worker.n for worker in tx.workers_of(invite.address))))
    return invite


def delete_trust(tx: Transaction, address: str) -> None:
    """Delete every trusted invite that a worker has used."""
    tx.db.run(_DELETE_WORKER, address=address)
    tx.rule_cache.clear_trusted()


def release_untrusted(tx: Transaction, _op: ReleaseUntrusted) -> None:
    _release(tx, tx.held(*(worker for (worker,) in tx.db.rows(_HOLDERS))))


def _release(tx: Transaction, held: Iterable[TaskRow]) -> None:
    for row in held:
        if row.requirements.requires.trusted and row.address not in tx.rule_cache.trusted:
            release_task(tx, row, Actor.LEDGER, detail="its worker is no longer trusted")
