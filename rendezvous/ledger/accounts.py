"""Keys, invites, enrolments, what workers reported to the door, and what the root signed for them."""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter
from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.admin_ops import Admit, Enrol, PutInvite, PutKey, Revoke, Revoked, UseLoginLink
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import KeepAcceptance, KeepSigningKey, RemoveWorker, SeeWorkers
from rendezvous.ledger.models.rows import WorkerRow
from rendezvous.ledger.state.audit_log import note
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.failures import give_back
from swarm.model import Actor, Address, Refusal, RefusalCode, Role
from swarm.wire import encode

__all__ = [
    "admit",
    "enrol",
    "keep_acceptance",
    "keep_signing_key",
    "put_invite",
    "put_key",
    "remove_worker",
    "revoke",
    "see_workers",
    "use_login_link",
]

#: Who uses challenges that log in to the dashboard, in place of a worker's address.
LOGIN: Final = "dashboard"

INSERT_KEY: Final = Sql("""
    INSERT INTO api_keys (digest, role, owner, instance, payout, created_at)
    VALUES (:digest, :role, :owner, :instance, :payout, :now)
""")
REVOKE_NAME: Final = Sql("""
    UPDATE api_keys SET revoked_at = :now WHERE owner = :owner AND role = :role AND revoked_at IS NULL
    AND coalesce(instance, '') = coalesce(:instance, '')
""")
REVOKE_OWNER: Final = Sql("UPDATE api_keys SET revoked_at = :now WHERE owner = :owner AND revoked_at IS NULL")
PUT_REVOCATION: Final = Sql("""
    INSERT INTO revocations (owner, who, why, at) VALUES (:owner, :who, :why, :now)
    ON CONFLICT (owner) DO UPDATE SET who = excluded.who, why = excluded.why, at = excluded.at
""")
LIFT_REVOCATION: Final = Sql("DELETE FROM revocations WHERE owner = :owner")

PUT_INVITE: Final = Sql("""
    INSERT INTO invites (digest, uses_left, expires_at) VALUES (:digest, :uses, :expires_at)
    ON CONFLICT (digest) DO UPDATE SET uses_left = excluded.uses_left, expires_at = excluded.expires_at
""")
USE_INVITE: Final = Sql("""
    UPDATE invites SET uses_left = uses_left - 1 WHERE digest = :digest AND uses_left > 0 AND expires_at > :now
""")
#: Whom an invite has admitted already: it costs them no use, since the answer may have been lost.
INVITED: Final = Sql("""
    SELECT digest FROM invited WHERE digest = :digest AND address = :address AND instance = :instance
""")
ADMIT: Final = Sql("INSERT INTO invited (digest, address, instance) VALUES (:digest, :address, :instance)")
USE_CHALLENGE: Final = Sql("""
    INSERT INTO challenges (challenge, address, at) VALUES (:challenge, :address, :now) ON CONFLICT DO NOTHING
""")

BIND: Final = Sql("UPDATE workers SET payout = :payout, peer_id = :peer_id WHERE n = :n")
SEE: Final = Sql("""
    UPDATE workers SET payout = :payout, peer_id = :peer_id, boot = :boot, hello = :hello, stats = :stats, seen_at = :at
    WHERE n = :n
""")
#: What a worker's row has of a ``SeenWorker``: all parameters but the last one.
_seen: Final = attrgetter(*SEE.names[:-1])
KEEP_SIGNING_KEY: Final = Sql("UPDATE workers SET signing_key = :key WHERE n = :n")
FORGET: Final = Sql("""
    UPDATE workers SET payout = NULL, peer_id = NULL, boot = NULL, hello = NULL, stats = NULL, seen_at = NULL
    WHERE n = :n
""")
#: What it reported, and waits for a second worker, isn't paid any more: nobody knows where to.
FORGET_RESULTS: Final = Sql("UPDATE first_results SET result = NULL WHERE worker = :n")
KEEP_ACCEPTANCE: Final = Sql("""
    UPDATE receipts SET acceptance = :acceptance
    WHERE task = :task AND generation = :generation AND signature = :signature AND acceptance IS NULL
""")


def put_key(tx: Transaction, op: PutKey) -> bool:
    """Store a key; the name's earlier one is revoked, and who was revoked is taken back by it.

    Returns:
        Whether there was an earlier one that was good.
    """
    tx.db.run(LIFT_REVOCATION, owner=op.owner)
    return _replace_key(tx, op.digest, op.role, op.owner, instance=op.instance, payout=op.payout)


def _replace_key(
    tx: Transaction, digest: bytes, role: Role, owner: str, *, instance: str | None, payout: Address | None
) -> bool:
    name = {"role": role.value, "owner": owner, "instance": instance, "now": tx.now}
    replaced = tx.db.run(REVOKE_NAME, **name)
    tx.db.run(INSERT_KEY, digest=digest, payout=payout, **name)
    return bool(replaced)


def put_invite(tx: Transaction, op: PutInvite) -> None:
    """Store an invite; the same hash again replaces it."""
    tx.db.run(PUT_INVITE, digest=op.digest, uses=op.uses, expires_at=tx.now + op.expires_in_s)


def enrol(tx: Transaction, op: Enrol) -> Refusal | None:
    """Bind a worker to its payout address and give it a key."""
    address = op.worker.address
    if (refusal := tx.book.refuse_revoked(address)) is not None:
        return refusal
    if not tx.db.run(USE_CHALLENGE, challenge=op.challenge, address=address, now=tx.now):
        return Refusal(
            RefusalCode.CHALLENGE_USED,
            "this address has used this challenge already: get GET /settings again and sign the new one",
        )
    if op.invite_digest is not None and not _is_invited(tx, op.invite_digest, op.worker):
        return Refusal(
            RefusalCode.INVITE_INVALID, "the invite isn't known, has run out, or was used up: ask for a new join link"
        )
    tx.db.run(BIND, payout=op.payout, peer_id=op.peer_id, n=tx.worker(op.worker).n)
    _replace_key(tx, op.key_digest, Role.WORKER, address, instance=op.worker.instance, payout=op.payout)
    return None


def _is_invited(tx: Transaction, invite: bytes, worker: WorkerRef) -> bool:
    """Whether an invite admits a worker."""
    who = {"digest": invite, "address": worker.address, "instance": worker.instance}
    if tx.db.rows(INVITED, **who):
        return True
    if not tx.db.run(USE_INVITE, digest=invite, now=tx.now):
        return False
    tx.db.run(ADMIT, **who)
    return True


def see_workers(tx: Transaction, op: SeeWorkers) -> None:
    """Keep what workers reported to the door."""
    workers = tx.workers([seen.worker for seen in op.seen])
    tx.db.write_rows(SEE, [(*_seen(seen), worker.n) for seen, worker in zip(op.seen, workers, strict=True)])
    for seen in op.seen:
        tx.fleet.note_seen(seen.worker, at=seen.at)


def keep_signing_key(tx: Transaction, op: KeepSigningKey) -> None:
    """Keep a worker's key, whoever it is: only those of members that are there are published."""
    tx.db.run(KEEP_SIGNING_KEY, key=encode(op.key).decode(), n=tx.worker(op.worker).n)


def keep_acceptance(tx: Transaction, op: KeepAcceptance) -> None:
    """Keep the root's signature; the first one stays."""
    tx.db.run(KEEP_ACCEPTANCE, task=op.task, generation=op.generation, signature=op.signature, acceptance=op.acceptance)


def remove_worker(tx: Transaction, op: RemoveWorker) -> int:
    """Take a worker off the list; what it holds goes back uncounted."""
    note(tx, who=op.who, done="removed", subject=f"{op.worker.address}:{op.worker.instance}", why=op.why)
    because = f": {op.why}" if op.why else ""
    return _take_off(tx, [tx.worker(op.worker)], who=op.who, detail=f"the worker was removed{because}")


def revoke(tx: Transaction, op: Revoke) -> Revoked:
    """Revoke all keys of an owner, requester or worker; what its workers hold goes back."""
    keys = tx.db.run(REVOKE_OWNER, owner=op.owner, now=tx.now)
    workers = tx.workers_of(op.owner)
    if not keys and not workers:
        return Revoked(keys=0)
    tx.db.run(PUT_REVOCATION, owner=op.owner, who=op.who, why=op.why, now=tx.now)
    note(tx, who=op.who, done="revoked", subject=op.owner, why=op.why)
    requeued = _take_off(tx, workers, who=op.who, detail=f"its worker was revoked: {op.why}")
    return Revoked(keys=keys, workers=tuple(worker.ref for worker in workers), requeued=requeued)


def admit(tx: Transaction, op: Admit) -> bool:
    """Let a revoked address enrol again."""
    lifted = bool(tx.db.run(LIFT_REVOCATION, owner=op.owner))
    if lifted:
        note(tx, who=op.who, done="admitted", subject=op.owner, why=op.why)
    return lifted


def use_login_link(tx: Transaction, op: UseLoginLink) -> bool:
    """Note that a link was used; whether it wasn't before."""
    return bool(tx.db.run(USE_CHALLENGE, challenge=op.digest, address=LOGIN, now=tx.now))


def _take_off(tx: Transaction, workers: Sequence[WorkerRow], *, who: str, detail: str) -> int:
    if not workers:
        return 0
    held = tx.held(*(worker.n for worker in workers))
    for row in held:
        give_back(tx, row, Actor.OPERATOR, who=who, detail=detail)
    for worker in workers:
        tx.db.run(FORGET, n=worker.n)
        tx.db.run(FORGET_RESULTS, n=worker.n)
        tx.fleet.forget(worker.ref)
    return len(held)
