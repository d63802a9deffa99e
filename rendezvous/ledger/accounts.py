"""Handlers for API keys, invites, worker enrolment, worker status and receipt signatures."""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter
from typing import Final

from rendezvous.ledger.db.counters import HAS_DENIED_CODE
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.admin_ops import Admit, EndLogin, Enrol, PutInvite, PutKey, Revoke, Revoked, UseLoginLink
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import KeepAcceptance, KeepSigningKey, RemoveWorker, SaveWorkerStatus
from rendezvous.ledger.models.rows import WorkerRow
from rendezvous.ledger.state.audit_log import log_action
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.suspension import check_invite
from rendezvous.ledger.tasks.failures import release_task
from rendezvous.ledger.trust import delete_trust, redeem_trusted_invite, trust_local_worker
from swarm.model import Actor, Address, Refusal, RefusalCode, Role
from swarm.system.text.counts import number_of
from swarm.wire import encode

#: Stored in ``challenges`` in place of a worker's address for dashboard login links.
LOGIN: Final = "dashboard"
#: The same for logins that have ended. Their time is that of the cookie's expiry, so that they are kept until then.
LOGOUT: Final = "logout"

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
#: Repeating an enrolment does not use up the invite again, because the first response may have been lost.
INVITED: Final = Sql("""
    SELECT digest FROM invited WHERE digest = :digest AND address = :address AND instance = :instance
""")
ADMIT: Final = Sql("INSERT INTO invited (digest, address, instance) VALUES (:digest, :address, :instance)")
_DELETE_CODE_SENDER: Final = Sql("DELETE FROM code_senders WHERE owner = :owner")
END_INVITES: Final = Sql("""
    UPDATE invites SET uses_left = 0 WHERE digest IN (SELECT digest FROM invited WHERE address = :owner)
""")
USE_CHALLENGE: Final = Sql("""
    INSERT INTO challenges (challenge, address, at) VALUES (:challenge, :address, :now) ON CONFLICT DO NOTHING
""")

BIND: Final = Sql("UPDATE workers SET payout = :payout, peer_id = :peer_id WHERE n = :n")
SAVE_STATUS: Final = Sql("""
    UPDATE workers SET payout = :payout, peer_id = :peer_id, boot = :boot, hello = :hello, stats = :stats, seen_at = :at
    WHERE n = :n
""")
#: Extracts the statement's parameters from a ``SeenWorker``, except for the final worker number.
_status_columns: Final = attrgetter(*SAVE_STATUS.names[:-1])
SAVE_SIGNING_KEY: Final = Sql("UPDATE workers SET signing_key = :key WHERE n = :n")
CLEAR_STATUS: Final = Sql("""
    UPDATE workers SET payout = NULL, boot = NULL, hello = NULL, stats = NULL, seen_at = NULL, credit_name = NULL
    WHERE n = :n
""")
SAVE_ACCEPTANCE: Final = Sql("""
    UPDATE receipts SET acceptance = :acceptance
    WHERE task = :task AND generation = :generation AND signature = :signature AND acceptance IS NULL
""")


def put_key(tx: Transaction, op: PutKey) -> bool:
    """Store an API key, revoke the key that it replaces, and lift any revocation of its owner.

    Returns:
        True if a valid key was replaced.
    """
    tx.db.run(LIFT_REVOCATION, owner=op.owner)
    return _replace_key(tx, op.digest, op.role, op.owner, instance=op.instance, payout=op.payout)


def _replace_key(
    tx: Transaction, digest: bytes, role: Role, owner: str, *, instance: str | None, payout: Address | None
) -> bool:
    params = {"role": role.value, "owner": owner, "instance": instance, "now": tx.now}
    replaced = tx.db.run(REVOKE_NAME, **params)
    tx.db.run(INSERT_KEY, digest=digest, payout=payout, **params)
    return bool(replaced)


def put_invite(tx: Transaction, op: PutInvite) -> None:
    """Store an invite, replacing any invite with the same hash."""
    tx.db.run(PUT_INVITE, digest=op.digest, uses=op.uses, expires_at=tx.now + op.expires_in_s)
    if op.who is not None:
        workers = number_of(op.uses, "worker")
        log_action(tx, who=op.who, action="invited", subject=workers, why="")


def enrol(tx: Transaction, op: Enrol) -> Refusal | None:
    """Bind a worker to its payout address and store its API key."""
    address = op.worker.address
    if refusal := tx.rule_cache.refuse_revoked(address) or check_invite(tx, op.invite_digest, op.worker):
        return refusal
    if not tx.db.run(USE_CHALLENGE, challenge=op.challenge, address=address, now=tx.now):
        return Refusal(
            RefusalCode.CHALLENGE_USED,
            "this address has already used the challenge: fetch a new one from GET /settings and sign it",
        )
    if op.invite_digest is not None and not _redeem_invite(tx, op.invite_digest, op.worker, is_trusted=op.is_trusted):
        return Refusal(RefusalCode.INVITE_INVALID, "the invite is unknown, expired or used up: ask for a new join link")
    if op.is_local:
        trust_local_worker(tx, address)
    tx.db.run(BIND, payout=op.payout, peer_id=op.peer_id, n=tx.worker(op.worker).n)
    _replace_key(tx, op.key_digest, Role.WORKER, address, instance=op.worker.instance, payout=op.payout)
    return None


def _redeem_invite(tx: Transaction, invite: bytes, worker: WorkerRef, *, is_trusted: bool) -> bool:
    """Consume one use of an invite, unless it has already admitted this worker. Return False if it is invalid."""
    if is_trusted:
        return redeem_trusted_invite(tx, invite, worker.address)
    params = {"digest": invite, "address": worker.address, "instance": worker.instance}
    if tx.db.rows(INVITED, **params):
        return True
    if not tx.db.run(USE_INVITE, digest=invite, now=tx.now):
        return False
    tx.db.run(ADMIT, **params)
    return True


def save_worker_status(tx: Transaction, op: SaveWorkerStatus) -> None:
    """Save the status that workers last reported to the API server."""
    workers = tx.workers([seen.worker for seen in op.seen])
    tx.db.write_rows(
        SAVE_STATUS, [(*_status_columns(seen), worker.n) for seen, worker in zip(op.seen, workers, strict=True)]
    )
    for seen in op.seen:
        tx.fleet.record_heartbeat(seen.worker, at=seen.at)


def save_worker_statuses(tx: Transaction, batch: Sequence[SaveWorkerStatus]) -> list[None]:
    """Save a group's statuses in one round trip. After a restart, every worker's hello arrives at once."""
    latest = {seen.worker: seen for op in batch for seen in op.seen}
    save_worker_status(tx, SaveWorkerStatus(seen=tuple(latest.values())))
    return [None] * len(batch)


def save_signing_key(tx: Transaction, op: KeepSigningKey) -> None:
    """Save a worker's signing key. Membership is checked later, when keys are published."""
    tx.db.run(SAVE_SIGNING_KEY, key=encode(op.key).decode(), n=tx.worker(op.worker).n)


def save_acceptance(tx: Transaction, op: KeepAcceptance) -> None:
    """Save the root's signature on a receipt, unless the receipt already has one."""
    tx.db.run(SAVE_ACCEPTANCE, task=op.task, generation=op.generation, signature=op.signature, acceptance=op.acceptance)


def remove_worker(tx: Transaction, op: RemoveWorker) -> int:
    """Remove a worker and requeue its tasks without counting an attempt."""
    log_action(tx, who=op.who, action="removed", subject=f"{op.worker.address}:{op.worker.instance}", why=op.why)
    suffix = f": {op.why}" if op.why else ""
    return _remove_workers(tx, [tx.worker(op.worker)], who=op.who, detail=f"the worker was removed{suffix}")


def revoke(tx: Transaction, op: Revoke) -> Revoked:
    """Revoke all keys of a requester or worker address, and requeue the tasks of its workers.

    The invites that admitted a worker are used up, so that its owner cannot return under a new identity.
    """
    keys = tx.db.run(REVOKE_OWNER, owner=op.owner, now=tx.now)
    workers = tx.workers_of(op.owner)
    if not keys and not workers:
        return Revoked(keys=0)
    tx.db.run(PUT_REVOCATION, owner=op.owner, who=op.who, why=op.why, now=tx.now)
    tx.db.run(END_INVITES, owner=op.owner)
    delete_trust(tx, op.owner)
    withdraw_code_permission(tx, op.owner, who=op.who, why=op.why)
    log_action(tx, who=op.who, action="revoked", subject=op.owner, why=op.why)
    requeued = _remove_workers(tx, workers, who=op.who, detail=f"its worker was revoked: {op.why}")
    return Revoked(keys=keys, workers=tuple(worker.ref for worker in workers), requeued=requeued)


def withdraw_code_permission(tx: Transaction, owner: str, *, who: str, why: str) -> bool:
    """Withdraw a requester's permission to send code. Return False if it had none."""
    if not tx.db.run(_DELETE_CODE_SENDER, owner=owner):
        return False
    tx.rule_cache.clear_code_senders()
    tx.set_counter(HAS_DENIED_CODE, 1)
    log_action(tx, who=who, action="denied code", subject=owner, why=why)
    return True


def admit(tx: Transaction, op: Admit) -> bool:
    """Allow a revoked address to enrol again."""
    lifted = bool(tx.db.run(LIFT_REVOCATION, owner=op.owner))
    if lifted:
        log_action(tx, who=op.who, action="admitted", subject=op.owner, why=op.why)
    return lifted


def use_login_link(tx: Transaction, op: UseLoginLink) -> bool:
    """Mark a login link as used. Return False if it had already been used."""
    return bool(tx.db.run(USE_CHALLENGE, challenge=op.digest, address=LOGIN, now=tx.now))


def end_login(tx: Transaction, op: EndLogin) -> None:
    tx.db.run(USE_CHALLENGE, challenge=op.id, address=LOGOUT, now=op.expires_at)


def _remove_workers(tx: Transaction, workers: Sequence[WorkerRow], *, who: str, detail: str) -> int:
    if not workers:
        return 0
    held = tx.held(*(worker.n for worker in workers))
    for row in held:
        release_task(tx, row, Actor.OPERATOR, who=who, detail=detail)
    for worker in workers:
        tx.db.run(CLEAR_STATUS, n=worker.n)
        tx.fleet.remove(worker.ref)
    return len(held)
