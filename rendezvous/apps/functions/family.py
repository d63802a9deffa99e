"""Calls of ``@swarm.task`` functions."""

from __future__ import annotations

import asyncio
import random
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from contextlib import suppress
from typing import Final

import attrs
import msgspec
import orjson
from msgspec.structs import replace

from rendezvous.api.families.base import AWAITS_WORKERS, Family, RequestedChecks
from rendezvous.apps.functions.call_results import compute_digest
from rendezvous.fleet.registry import Fleet
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem, Granted, Submit
from rendezvous.ledger.policy.eligibility import WorkerFacts, check_sender
from rendezvous.ledger.policy.families import CALL, choose_rules
from rendezvous.ledger.policy.spot_checks import MAX_WORKERS, refetch_rate
from rendezvous.ledger.readers.workers import CheckedTask
from rendezvous.ledger.state.live_workers import LIVE_S
from rendezvous.store.inputs import InputStore
from rendezvous.store.port import RootStore
from rendezvous.store.records import UNREADABLE
from swarm.content.calls import Call, name_function
from swarm.content.manifest import ContentRef
from swarm.errors import SwarmError
from swarm.model import JobId, Refusal, RefusalCode, TaskId
from swarm.wire import MAX_POLL_BYTES, MAX_TASK_BYTES, TaskBody

#: The kind and owner of calls, which decide the workers that can run them.
_Group = tuple[str, str | None]

#: In base64, they take as much as the largest task.
MAX_ATTACHED_BYTES: Final = MAX_TASK_BYTES * 3 // 4
#: For all arguments in a response. At 500 kbit/s, these take 6 s, which a session's timeouts allow.
MIN_BUDGET_BYTES: Final = 256 * 1024
#: A worker gets as many calls as it finished in the last second, so many grants suggest a faster link.
BUDGET_BYTES_PER_GRANT: Final = MAX_ATTACHED_BYTES // 2
MAX_BUDGET_BYTES: Final = MAX_POLL_BYTES * 5 // 8
_MAX_CONCURRENT_DIGESTS: Final = 2


@attrs.frozen
class CallFamily(Family):
    """The steps for function calls. ``inputs`` has the arguments to send with grants."""

    _ledger: Ledger
    _inputs: InputStore
    _checks: CallSampler

    async def prepare_submission(self, op: Submit, _is_dry_run: bool, /) -> Submit | Refusal:
        """Reject calls whose results cannot be compared, if their job uses spot checks."""
        is_checked = op.acceptance == "spot-check"
        if op.job_named and self._ledger.has_spot_checks:
            is_checked = await self._ledger.read(lambda reader: reader.is_spot_checked(op.job, op.owner), brief=True)
        if not is_checked:
            return op
        for task in op.tasks:
            if choose_rules(task.kind, task.urls) is CALL and task.spec.get("is_deterministic") is not True:
                name = name_function(task.kind, task.spec)
                return Refusal(
                    RefusalCode.BAD_REQUEST,
                    f"spot checks compare results exactly, but {name} is not declared "
                    "deterministic: use @swarm.task(deterministic=True), or a job without spot checks",
                )
        return op

    async def prepare_grants(
        self, granted: Sequence[Granted], _versions: Mapping[TaskId, str | None], /
    ) -> Sequence[Granted]:
        """Attach small uploaded arguments, which saves the worker a request for each."""
        if any(grant.again for grant in granted):  # the link may have been too slow
            return granted
        wanted: dict[JobId, list[tuple[int, ContentRef]]] = defaultdict(list)
        free_bytes = min(max(MIN_BUDGET_BYTES, BUDGET_BYTES_PER_GRANT * len(granted)), MAX_BUDGET_BYTES)
        for index, grant in enumerate(granted):
            for ref in _list_uncached(grant.task):
                if 0 < ref.size_bytes <= min(MAX_ATTACHED_BYTES, free_bytes):
                    wanted[grant.task.job].append((index, ref))
                    free_bytes -= ref.size_bytes + len(ref.cid)
        prepared = list(granted)
        with suppress(SwarmError, OSError):  # the worker's own request reports an outage
            for job, refs in wanted.items():
                found = await self._inputs.read_small(job, [ref.cid for _, ref in refs], MAX_ATTACHED_BYTES)
                for index, ref in refs:
                    if (data := found.get(ref.cid)) and len(data) == ref.size_bytes:
                        task = prepared[index].task
                        task = replace(task, arguments=task.arguments | {ref.cid: data})
                        prepared[index] = replace(granted[index], task=task)
        return prepared

    async def check_results(
        self, reported: Sequence[DoneItem | Refusal], requested: RequestedChecks, _worker: WorkerRef, _boot: str, /
    ) -> Sequence[DoneItem | Refusal]:
        calls = requested.select(CALL)
        return await self._checks.sample(reported, calls, requested.passed) if calls else reported


class CallSampler:
    """The selection of calls for spot checks. The ledger compares their results."""

    def __init__(
        self,
        ledger: Ledger,
        store: RootStore,
        fleet: Fleet,
        *,
        chance: Callable[[], float] = random.random,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._ledger: Final = ledger
        self._store: Final = store
        self._fleet: Final = fleet
        self._chance: Final = chance
        self._clock: Final = clock
        self._started_at: Final = clock()
        #: A digest needs several copies of a record in memory, and many workers may report large ones at once.
        self._digest_slots: Final = asyncio.Semaphore(_MAX_CONCURRENT_DIGESTS)

    async def sample(
        self, reported: Sequence[DoneItem | Refusal], calls: Mapping[TaskId, CheckedTask], passed: int
    ) -> list[DoneItem | Refusal]:
        """Attach a digest to each result that is to be compared, given the worker's number of passed checks."""
        incomplete = await self._list_awaiting_workers({(call.kind, call.owner) for call in calls.values()})
        return [await self._sample_one(item, calls, passed, incomplete) for item in reported]

    async def _list_awaiting_workers(self, groups: Set[_Group]) -> Set[_Group]:
        """Return the groups that have too few workers to settle a dispute, because some have yet to reconnect."""
        if not groups or self._clock() - self._started_at > LIVE_S:
            return set()
        live = {worker.ref: worker.facts for worker in self._fleet.live()}
        scarce = {group for group in groups if _count_workers(group, live.values()) < MAX_WORKERS}
        if not scarce:
            return scarce
        saved = await self._ledger.read(lambda reader: reader.workers(), brief=True)
        absent = [_read_facts(seen.hello) for seen in saved if seen.worker not in live]
        return {group for group in scarce if _count_workers(group, absent)}

    async def _sample_one(
        self, item: DoneItem | Refusal, calls: Mapping[TaskId, CheckedTask], passed: int, incomplete: Set[_Group]
    ) -> DoneItem | Refusal:
        if isinstance(item, Refusal) or item.call_record is None or item.task not in calls:
            return item
        call = calls[item.task]
        if (call.kind, call.owner) in incomplete:  # before sampling, or a retry would be another chance to escape it
            return AWAITS_WORKERS
        if not (call.previous or call.has_failed) and self._chance() >= refetch_rate(passed):
            return item
        async with self._digest_slots:
            digest = await compute_digest(self._store, item)
        return UNREADABLE if digest is None else replace(item, call_digest=digest)


def _list_uncached(task: TaskBody) -> list[ContentRef]:
    """Return the uploaded parts of a call's arguments that a worker does not keep."""
    if isinstance(task.spec.get("arguments"), str):
        return []
    try:
        call = msgspec.convert(task.spec, Call)
    except msgspec.ValidationError:  # the worker reports it
        return []
    return [part.content for part in call.list_parts() if not part.is_cached]


def _read_facts(saved_hello: str | None) -> WorkerFacts:
    hello = orjson.loads(saved_hello or "{}")
    return WorkerFacts(kinds=frozenset(hello.get("kinds", ())), labels=frozenset(hello.get("labels", ())))


def _count_workers(group: _Group, workers: Iterable[WorkerFacts]) -> int:
    kind, owner = group
    return sum(kind in facts.kinds and check_sender(kind, owner, facts) is None for facts in workers)
