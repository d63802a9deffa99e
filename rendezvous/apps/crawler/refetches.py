"""The comparison of a page's fetches by several workers. ``rendezvous.ledger.policy.spot_checks`` has the rules."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence, Set
from typing import Any

import msgspec
import orjson

from rendezvous.ledger.models.ops import DoneItem
from rendezvous.ledger.policy.spot_checks import Sighting, Step, choose_step, compare
from rendezvous.ledger.readers.workers import CheckedTask
from swarm.model import Address
from swarm.system.text.ids import shorten_address


def cross_check(
    item: DoneItem, task: CheckedTask, rows: Sequence[Mapping[str, Any]], *, worker: Address, others: Set[Address]
) -> DoneItem:
    """Compare a result with the task's earlier ones, and hold it back if another fetch is needed.

    Args:
        item: a result that was selected for a second fetch, or that follows a held one.
        task: the result's task.
        rows: the rows that the root extracted from the result's page.
        worker: the worker that reported it.
        others: the workers that could fetch the page.
    """
    if not _is_comparable(item, task):
        return item
    digests = digest_fields(rows)
    latest = Sighting(worker, digests)
    earlier = [held.sighting for held in task.previous]
    comparison = compare(latest, earlier)
    if comparison.agreed:
        agreed = tuple(task.previous[index].fence for index in comparison.agreed)
        outvoted = tuple(task.previous[index].fence for index in comparison.outvoted)
        return msgspec.structs.replace(item, agreed=agreed, alone=outvoted)
    fetches = [*earlier, latest]
    step = choose_step(fetches, available=others, trusted=task.trusted)
    if step in (Step.ASK_OUTSIDER, Step.ASK_PARTY) and task.can_refetch:
        return msgspec.structs.replace(item, waits=digests, may_repeat=step is Step.ASK_PARTY, links=None)
    if Step.ACCEPT in (step, choose_step(fetches, available=frozenset(), trusted=task.trusted)):
        return item
    return _give_up(item, task, fetches, lacks_funds=step is not Step.GIVE_UP)


def _give_up(item: DoneItem, task: CheckedTask, fetches: Sequence[Sighting], *, lacks_funds: bool) -> DoneItem:
    """End a check without a second opinion. The result stands unless another worker has contradicted it."""
    cause = "no other worker was available to fetch the page"
    if lacks_funds and task.is_prepaid:
        cause = "it was paid before the root was restored"
    elif lacks_funds:
        cause = "the budget, allowance, wallet or gas limit does not cover it"
    workers = sorted({fetch.worker for fetch in fetches})
    if len(workers) == 1:
        return msgspec.structs.replace(item, unchecked=cause)
    names = ", ".join(map(shorten_address, workers))
    detail = f"workers {names} saw different pages, and no further fetch decided"
    if lacks_funds:
        detail += f": {cause}"
    return msgspec.structs.replace(item, disputed=detail, links=None)


def mark_misread(
    item: DoneItem, task: CheckedTask, rows: Sequence[Mapping[str, Any]], *, worker: Address, others: Set[Address]
) -> DoneItem:
    """Mark a misread result for comparison and payment, using the rows that the root extracted from its page."""
    if worker not in task.parties and others - {worker} and _is_comparable(item, task):
        return msgspec.structs.replace(item, waits=digest_fields(rows))
    return item


def _is_comparable(item: DoneItem, task: CheckedTask) -> bool:
    """Return False if nothing was fetched, or if a voucher from before a restore has already paid for the result."""
    return item.has_news and not (item.accepted and task.on_channels)


def digest_fields(rows: Sequence[Mapping[str, Any]]) -> dict[str, str]:
    """Return a digest of each field's values across all rows."""
    fields = dict.fromkeys(name for row in rows for name, value in row.items() if value not in (None, "", []))
    columns = {name: orjson.dumps([row.get(name) for row in rows], option=orjson.OPT_SORT_KEYS) for name in fields}
    return {name: hashlib.blake2b(values, digest_size=8).hexdigest() for name, values in columns.items()}
