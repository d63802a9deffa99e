"""The suspension of access after a restore or a rollback, until the operator confirms it.

Such a ledger does not know what was revoked in the history that it lost, so it relies on none of its permissions:

- The existing keys of requesters and operators are refused, and schedules wait. New keys work.
- Existing invites admit no new worker. New ones do, unless they confer trust.
- Workers can enrol again, report, send statements and be paid. They get only the tasks whose results they have kept.
- Trust from invites does not count, and no worker holds a task with request options or is granted one with sent code.
"""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.db.counters import SUSPENDED_BEFORE
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation, WorkerRef
from rendezvous.ledger.policy.eligibility import Requirements
from rendezvous.ledger.state.audit_log import log_action
from rendezvous.ledger.state.transaction import Transaction
from swarm.content.calls import CODE_KIND
from swarm.model import Refusal, RefusalCode
from swarm.wire import LOGIN_LABEL, REQUESTS_LABEL

CONFIRM_COMMAND: Final = "swarm-root recovery confirm"
_RETRY_AFTER_S: Final = 2.0
KEY_SUSPENDED: Final = Refusal(
    RefusalCode.ACCESS_SUSPENDED,
    f"the root was restored; this key is suspended until the operator runs: {CONFIRM_COMMAND}",
    _RETRY_AFTER_S,
)
_INVITE_SUSPENDED: Final = Refusal(
    RefusalCode.ACCESS_SUSPENDED,
    f"the root was restored; this invite is suspended until the operator runs: {CONFIRM_COMMAND}",
    _RETRY_AFTER_S,
)
_MICROSECONDS: Final = 1_000_000

_LAST_KEY: Final = Sql("SELECT coalesce(max(created_at), 0) FROM api_keys")
#: A suspended invite stores its remaining uses as a negative number.
_SUSPEND_INVITES: Final = Sql("UPDATE invites SET uses_left = -uses_left WHERE uses_left > 0")
_REVIVE_INVITES: Final = Sql("UPDATE invites SET uses_left = -uses_left WHERE uses_left < 0")
_SUSPENDED_INVITE: Final = Sql("""
    SELECT 1 FROM invites WHERE digest = :digest AND uses_left < 0 AND expires_at > :now
        AND NOT EXISTS (SELECT 1 FROM invited WHERE digest = :digest AND address = :address AND instance = :instance)
    UNION ALL
    SELECT 1 FROM trusted_invites WHERE digest = :digest AND address IS NULL AND expires_at > :now
""")
_END_INVITES: Final = Sql("UPDATE invites SET uses_left = 0")
_END_TRUSTED_INVITES: Final = Sql("DELETE FROM trusted_invites WHERE address IS NULL")


class ConfirmAccess(Operation[None], frozen=True, kw_only=True):
    """End the suspension."""

    who: str
    ends_invites: bool = False


def suspend_access(tx: Transaction) -> None:
    if not tx.settings.has_operator:
        return
    ((created_at,),) = tx.db.rows(_LAST_KEY)
    tx.set_counter(SUSPENDED_BEFORE, int(created_at * _MICROSECONDS) + 1)
    tx.db.run(_SUSPEND_INVITES)
    tx.rule_cache.clear_trusted()


def confirm_access(tx: Transaction, op: ConfirmAccess) -> None:
    if not tx.counter(SUSPENDED_BEFORE):
        return
    if op.ends_invites:
        tx.db.run(_END_INVITES)
        tx.db.run(_END_TRUSTED_INVITES)
    tx.db.run(_REVIVE_INVITES)
    tx.set_counter(SUSPENDED_BEFORE, 0)
    tx.rule_cache.clear_trusted()
    log_action(tx, who=op.who, action="confirmed", subject="access", why="")


def is_key_suspended(created_at: float, *, suspended_before: int) -> bool:
    return created_at * _MICROSECONDS < suspended_before


def check_invite(tx: Transaction, digest: bytes | None, worker: WorkerRef) -> Refusal | None:
    """Reject a suspended invite, unless it has already admitted this worker."""
    if digest is None or not tx.counter(SUSPENDED_BEFORE):
        return None
    if tx.db.rows(_SUSPENDED_INVITE, digest=digest, address=worker.address, instance=worker.instance, now=tx.now):
        return _INVITE_SUSPENDED
    return None


def check_suspension(tx: Transaction, requirements: Requirements, worker: int) -> Refusal | None:
    """Reject a grant while access is suspended, unless the worker only has to deliver a result again."""
    if not tx.counter(SUSPENDED_BEFORE):
        return None
    if requirements.reserved_for == worker and requirements.kind != CODE_KIND and not has_request_options(requirements):
        return None
    return Refusal(
        RefusalCode.PAUSED, f"the root was restored; new work waits until the operator runs: {CONFIRM_COMMAND}"
    )


def has_request_options(requirements: Requirements) -> bool:
    """Return whether a grant would carry headers, cookies, a body, a proxy or a login, any of which may be secret."""
    labels = requirements.requires.labels
    return REQUESTS_LABEL in labels or LOGIN_LABEL in labels
