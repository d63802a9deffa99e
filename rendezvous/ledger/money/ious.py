"""IOUs: the root's acknowledgement that a result has earned a reward.

A payment reaches the chain, or a voucher, some time after its result is accepted, and neither names the job. The worker
therefore gets an IOU with the outcome, and presents it if the ledger is restored from an earlier backup. Only roots of
this swarm can issue or verify one. An IOU is never paid twice, because the ledger looks up its result first.
"""

from __future__ import annotations

import base64
import hmac
from collections import defaultdict
from collections.abc import Sequence
from typing import Final

import msgspec

from rendezvous.ledger.db.counters import LEGACY_ORIGIN, ORIGIN
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.money.fundings import task_key
from rendezvous.ledger.state.transaction import Transaction
from swarm.model import Address, Cid, JobId, TaskId

_TAG_BYTES: Final = 16
#: More than the number of results that a task holds back.
_MAX_CONFIRMED: Final = 6

#: The payments that are due for these tasks, and those that wait for another fetch to confirm their results.
_EARNED: Final = Sql("""
    SELECT task, result, generation, payee, 0 FROM json_each(:ids) AS j JOIN vouchers ON task = j.value
    UNION ALL
    SELECT task, output, generation, payee, 0 FROM json_each(:keys) AS j CROSS JOIN intents
    WHERE slot = 'settle' AND intents.key = j.value AND kind = 'complete'
    UNION ALL
    SELECT task, result, generation, payee, 1 FROM json_each(:ids) AS j JOIN held_payments ON task = j.value
""")


class Iou(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The content of an IOU.

    Args:
        owner: The ``mask_owner`` of the job's requester, whose name is not the worker's business.
        is_held: The reward is due only if another fetch confirms the result.
        confirms: The ``abbreviate``d earlier results that were paid when this one completed the task.
    """

    task: TaskId
    result: Cid
    generation: int
    job: JobId
    owner: str
    payee: Address
    reward_wei: str
    on_channels: bool
    is_held: bool
    fence: int
    confirms: str


def issue(tx: Transaction, results: Sequence[tuple[TaskRow, Cid]]) -> dict[tuple[TaskId, Cid], str]:
    """Return an IOU for each of these results that the ledger owes a reward for."""
    rows = {row.id: row for row, _ in results}
    keys = [
        task_key(row.id, row.funding_generation - back)
        for row in rows.values()
        for back in range(min(row.funding_generation, _MAX_CONFIRMED + 1))
    ]
    earned: defaultdict[TaskId, dict[Cid, tuple[int, Address, bool]]] = defaultdict(dict)
    for task, result, generation, payee, is_held in tx.db.rows(_EARNED, ids=list(rows), keys=keys):
        earned[task][result] = (generation, payee, bool(is_held))
    ious = {}
    for row, result in results:
        if result not in earned[row.id]:
            continue
        generation, payee, is_held = earned[row.id][result]
        paid = [abbreviate(other) for other, terms in earned[row.id].items() if other != result and not terms[2]]
        terms = (row.job_id, mask_owner(tx, row.owner), payee, row.reward_wei, row.on_channels, is_held, row.fence)
        body = msgspec.msgpack.encode(Iou(row.id, result, generation, *terms, " ".join(paid[:_MAX_CONFIRMED])))
        ious[row.id, result] = base64.urlsafe_b64encode(_tag(tx, b"iou", body) + body).decode()
    return ious


def verify(tx: Transaction, text: str) -> Iou | None:
    """Return the content of an IOU, or None if this swarm did not issue it."""
    try:
        raw = base64.urlsafe_b64decode(text)
    except ValueError:
        return None
    tag, body = raw[:_TAG_BYTES], raw[_TAG_BYTES:]
    return msgspec.msgpack.decode(body, type=Iou) if hmac.compare_digest(tag, _tag(tx, b"iou", body)) else None


def abbreviate(result: Cid) -> str:
    """Return enough of a CID to tell the results of one task apart."""
    return result[-13:]


def mask_owner(tx: Transaction, owner: str) -> str:
    """Return a pseudonym for a requester."""
    return _tag(tx, b"owner", owner.encode()).hex()


def _tag(tx: Transaction, purpose: bytes, body: bytes) -> bytes:
    if (origin := tx.counter(ORIGIN)) != LEGACY_ORIGIN:  # a new ledger cannot know which IOUs the old one has paid
        purpose += b" %d" % origin
    return hmac.digest(tx.settings.request_key, purpose + b"\0" + body, "sha256")[:_TAG_BYTES]
