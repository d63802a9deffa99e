"""The operator's permission for a requester to send code with its calls.

``RuleCache.check_code_sender`` is the rule. Submissions and retries apply it so that the requester gets an error, and
every grant and result applies it again, however the task came to be queued.

A command may withdraw the permission from outside the root. The root's next sweep fails the tasks, because workers and
clients are notified only of the root's own commits.
"""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.accounts import withdraw_code_permission
from rendezvous.ledger.admin import BATCH
from rendezvous.ledger.db.counters import HAS_DENIED_CODE
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation
from rendezvous.ledger.models.rows import decode_requirements
from rendezvous.ledger.state.audit_log import log_action
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.failures import fail_if_denied
from swarm.model import Refusal
from swarm.wire.tasks import NO_HOST

_INSERT: Final = Sql("INSERT INTO code_senders (owner) VALUES (:owner) ON CONFLICT DO NOTHING")
_QUEUES: Final = Sql("""
    SELECT lanes.n, demands.key FROM hosts JOIN lanes ON lanes.host = hosts.n JOIN demands ON demands.n = lanes.demand
    WHERE hosts.host = :host AND task_count > 0
""")
#: Running tasks come first. Each status has its own partial index.
_UNFINISHED: Final = tuple(
    Sql(f"""
        SELECT seq FROM tasks WHERE status = '{status}' AND lane IN (SELECT value FROM json_each(:lanes)) LIMIT :limit
    """)  # noqa: S608 -- only constants are interpolated
    for status in ("active", "pending", "waiting")
)


class AllowCode(Operation[Refusal | None], frozen=True, kw_only=True):
    """Allow a requester to send code, unless it has been revoked."""

    owner: str
    who: str
    why: str = ""


class DenyCode(Operation[bool], frozen=True, kw_only=True):
    """Withdraw that permission. Returns False if the requester did not have it."""

    owner: str
    who: str
    why: str = ""


def allow_code(tx: Transaction, op: AllowCode) -> Refusal | None:
    if refusal := tx.rule_cache.refuse_revoked(op.owner):
        return refusal
    while fail_denied_tasks(tx):  # a new permission must not save the tasks that the sweep has yet to fail
        pass
    if tx.db.run(_INSERT, owner=op.owner):
        tx.rule_cache.clear_code_senders()
        log_action(tx, who=op.who, action="allowed code", subject=op.owner, why=op.why)
    return None


def deny_code(tx: Transaction, op: DenyCode) -> bool:
    return withdraw_code_permission(tx, op.owner, who=op.who, why=op.why)


def fail_denied_tasks(tx: Transaction) -> bool:
    """Fail a batch of the unfinished tasks whose owners may no longer send code. Return True if more may remain."""
    if not tx.counter(HAS_DENIED_CODE):
        return False
    tx.write()
    queues = [number for number, key in tx.db.rows(_QUEUES, host=NO_HOST) if _is_denied(tx, key)]
    rows = [row for statement in _UNFINISHED for row in tx.select(statement, lanes=queues, limit=BATCH)]
    for row in rows:
        fail_if_denied(tx, row)
    if len(rows) >= BATCH:
        return True
    tx.set_counter(HAS_DENIED_CODE, 0)
    return False


def _is_denied(tx: Transaction, key: str) -> bool:
    requirements = decode_requirements(key)
    if requirements.owner is None:
        return False
    return tx.rule_cache.check_code_sender(requirements.kind, requirements.owner) is not None
