"""Worker polls: one request reports results, renews leases and asks for tasks.

Polls from the same worker are handled one at a time. A repeated ``(boot, n)`` gets the cached response, so a worker can
safely retry after losing one. Results are verified before they reach the ledger; if one cannot be verified yet, its
lease counts as still held. A slow store delays only the results and grants that need it. The ledger grants
nothing to a late poll from a previous boot.

A loaded root asks for larger polls, and an overloaded one postpones claims (see ``rendezvous.ledger.policy.load``).
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import time
from collections import ChainMap, Counter, defaultdict
from collections.abc import Callable, Hashable, Sequence
from functools import partial
from itertools import filterfalse
from typing import TYPE_CHECKING, Final

import attrs
import msgspec

from rendezvous.api.dispatch.marks import Marks
from rendezvous.api.families.steps import Families
from rendezvous.api.http.envelope import copy_as, error_body, outcome_of
from rendezvous.api.metrics import Metrics
from rendezvous.errors import RETRY_AFTER_OUTAGE_S
from rendezvous.fleet.registry import Fleet
from rendezvous.fleet.worker import Worker
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import (
    DoneItem,
    FailedItem,
    Granted,
    LeaseRef,
    PollResult,
    ProcessPoll,
    SaveWorkerStatus,
    TaskOutcome,
)
from rendezvous.ledger.policy.eligibility import WorkerFacts
from rendezvous.ledger.policy.load import can_report_late, compute_retry_after_s, is_from_backlog
from rendezvous.store.port import RootStore
from rendezvous.store.received import NOTHING_RECEIVED, Received
from rendezvous.store.verify import verify_all
from rendezvous.store.waits import StoreWork
from swarm.content.calls import CODE_KIND
from swarm.errors import LedgerUnavailable
from swarm.model import Address, JobId, Refusal, RefusalCode, Status, TaskId
from swarm.protocol.poll import Done, Grant, Outcome, PollRequest, PollResponse, Renewed, SignedVoucher
from swarm.wire import REQUEST_DIGEST_KEY
from swarm.wire.preparations import INSTALLING

if TYPE_CHECKING:
    from rendezvous.api.dispatch.vouchers import Vouchers

#: Boots per worker with a cached response: the current one, and the previous one for late polls.
MAX_CACHED_BOOTS: Final = 2
_NOT_CHECKED: Final = Refusal(
    RefusalCode.IPFS_UNAVAILABLE,
    "the root is waiting for its store or its parser to check this result; keep the result and retry",
    RETRY_AFTER_OUTAGE_S,
)


@attrs.define(eq=False)
class _PollState:
    """One worker's lock, and its latest poll number and response per boot."""

    lock: asyncio.Lock = attrs.field(factory=asyncio.Lock)
    responses: dict[str, tuple[int, PollResponse]] = attrs.field(factory=dict)
    #: The mark that this root last sent. It needs no check, because the ledger's writer checks its own, later one.
    mark: str | None = None


@attrs.define(kw_only=True, eq=False)
class PollHandler:
    """The handler for worker polls.

    Args:
        on_free_slots: called when a worker still has free slots after a poll, or has ended a task.
        pushes: whether tasks are pushed. If so, polls over a session claim no tasks.
        roots: returns the peer IDs whose gossip workers should trust.
        network_id: the swarm's unique ID.
        vouchers: signs vouchers, or None in an unpaid swarm.
        grants_from: until this ``time.monotonic`` value, workers get only tasks that they request by ID.
        marks: signs and checks marks, or None to exchange none.
    """

    _ledger: Ledger
    _store: RootStore
    _fleet: Fleet
    _metrics: Metrics
    _families: Families
    _on_free_slots: Callable[[], None]
    _pushes: bool = False
    _roots: Callable[[], tuple[str, ...]]
    _network_id: str
    _vouchers: Vouchers | None = None
    _grants_from: float = 0.0
    _marks: Marks | None = None
    _states: dict[WorkerRef, _PollState] = attrs.field(factory=dict, init=False)
    _verifications: StoreWork[tuple[WorkerRef, Done], Done, DoneItem | Refusal] = attrs.field(
        factory=StoreWork, init=False
    )
    _grant_work: StoreWork[Hashable, Granted, Granted] = attrs.field(factory=StoreWork, init=False)

    async def handle(
        self,
        ref: WorkerRef,
        payout: Address,
        poll: PollRequest,
        *,
        seen_at: float,
        transport: str,
        received: Received = NOTHING_RECEIVED,
    ) -> PollResponse | Refusal:
        """Handle a poll, or return the cached response if it is a retry.

        Args:
            ref: the polling worker.
            payout: the worker's payout address.
            poll: the request.
            seen_at: the current Unix time, shown in the worker list.
            transport: the metric label, ``session`` or ``http``.
            received: the blocks that were sent ahead of the poll.

        Raises:
            LedgerUnavailable: nothing was changed, and the worker should retry.
        """
        started_at = time.monotonic()
        state = self._states.setdefault(ref, _PollState())
        async with state.lock:
            last = state.responses.get(poll.boot)
            if last is not None and poll.n == last[0]:
                self._metrics.count("swarm_turns_repeated_total")
                return last[1]
            if last is not None and poll.n < last[0]:
                return Refusal(
                    RefusalCode.STALE_TURN,
                    f"poll {poll.n} arrived after poll {last[0]} of the same boot; poll numbers must increase",
                    details={"n": last[0]},
                )
            await self._check_mark(state, poll)
            worker = await self._fleet.get_or_load(ref, payout)
            if poll.hello is not None:
                self._fleet.record_hello(worker, poll.hello)
            worker.facts = msgspec.structs.replace(worker.facts, limits=poll.limits)
            if poll.stats is not None:
                worker.stats = poll.stats
            worker.record_network(poll)
            worker.record_preparations(poll)
            worker.boot, worker.poll_n = poll.boot, poll.n
            # A worker whose claim was postponed asks for nothing until the delay has passed.
            worker.takes_unoffered = poll.want > 0 or (worker.takes_unoffered and worker.postponed_at is not None)
            worker.takes_only_offers &= not poll.want
            if self._pushes and transport == "session":
                poll = msgspec.structs.replace(poll, offers=(), want=0)
            if started_at < self._grants_from:
                poll = msgspec.structs.replace(poll, want=0)
            skip_ledger = _is_idle_poll(poll) and self._fleet.can_skip_ledger(worker)
            self._fleet.record_poll(worker, free=poll.free, gossip=poll.gossip, seen_at=seen_at)
            if skip_ledger:
                worker.wants_work = True
                response = self._build_empty_response(poll)
            # A claim of offers alone is never postponed, because the tasks are being kept for it.
            elif poll.want and self._fleet.postpone_claim(worker):
                response = await self._postpone_claim(worker, poll, received)
            elif not poll.want and not _has_content(poll) and self._fleet.load_meter.is_overloaded():
                response = self._build_empty_response(poll)
            else:
                response = await self._process(worker, poll, received)
            response = await self._add_code_senders(worker, poll, response)
            response = await self._add_ended_jobs(poll, response)
            response = self._add_mark(state, poll, response)
            if poll.boot not in state.responses and len(state.responses) >= MAX_CACHED_BOOTS:
                del state.responses[next(iter(state.responses))]
            state.responses[poll.boot] = (poll.n, _remove_arguments(response))
            self._metrics.count("swarm_turns_total", way=transport)
            self._metrics.observe("swarm_turn_duration_seconds", time.monotonic() - started_at)
            return response

    async def _add_code_senders(self, worker: Worker, poll: PollRequest, response: PollResponse) -> PollResponse:
        """Tell a worker whose idle processes it may keep."""
        if poll.stats is not None and CODE_KIND in worker.facts.kinds:
            with contextlib.suppress(LedgerUnavailable):  # the poll has been applied, so it needs its response
                senders = await self._ledger.read(lambda reader: reader.list_code_senders(), brief=True)
                return msgspec.structs.replace(response, code_senders=tuple(senders))
        return response

    async def _add_ended_jobs(self, poll: PollRequest, response: PollResponse) -> PollResponse:
        if jobs := [*poll.idle_jobs, *(one.job for one in poll.preparations if one.step in INSTALLING)]:
            with contextlib.suppress(LedgerUnavailable):  # the worker asks again
                ended = await self._ledger.read(lambda reader: reader.list_ended_jobs(jobs), brief=True)
                return msgspec.structs.replace(response, ended_jobs=tuple(ended))
        return response

    async def _check_mark(self, state: _PollState, poll: PollRequest) -> None:
        if self._marks is not None and poll.mark is not None and poll.mark != state.mark:
            await self._marks.check(poll.mark)

    def _add_mark(self, state: _PollState, poll: PollRequest, response: PollResponse) -> PollResponse:
        if self._marks is None:
            return response
        era, state.mark = self._marks.sign_latest()
        return msgspec.structs.replace(response, era=era, mark=None if state.mark == poll.mark else state.mark)

    async def expect_earnings(self, payee: Address, voucher: SignedVoucher | None) -> None:
        """Prepare for rewards from before a restore: adopt the payee's voucher, and deliver any later ones."""
        if self._vouchers is not None:
            self._vouchers.watch(payee)
            if voucher is not None:
                await self._vouchers.adopt(payee, voucher)

    def note_recovery(self) -> None:
        """Allow for vouchers that the ledger has lost."""
        if self._vouchers is not None:
            self._vouchers.note_recovery()

    def __len__(self) -> int:
        """Return the number of workers with cached responses."""
        return len(self._states)

    def evict_stale(self) -> None:
        """Evict the cached responses of workers that have left the fleet. Their results remain in the ledger."""
        for ref in [ref for ref, state in self._states.items() if ref not in self._fleet and not state.lock.locked()]:
            del self._states[ref]

    async def _postpone_claim(self, worker: Worker, poll: PollRequest, received: Received) -> PollResponse:
        """Handle a poll's reports and renewals, and tell the worker when to claim again."""
        poll = msgspec.structs.replace(poll, offers=(), want=0)
        if _has_content(poll):
            response = await self._process(worker, poll, received)
        else:
            response = self._build_empty_response(poll)
        worker.woken = True  # it polls by itself after the delay
        jitter = random.Random(f"{poll.boot}/{poll.n}").random()  # noqa: S311 -- seeded, so that simulations repeat
        delay_s = compute_retry_after_s(self._fleet.live_count(), jitter=jitter)
        return msgspec.structs.replace(response, retry_after_s=max(delay_s, response.retry_after_s or 0.0))

    async def _process(self, worker: Worker, poll: PollRequest, received: Received) -> PollResponse:
        with self._fleet.load_meter.track_request():
            return await self._apply(worker, poll, received)

    async def _apply(self, worker: Worker, poll: PollRequest, received: Received) -> PollResponse:
        checked = await self._check_results(worker, poll, received)
        verified = tuple(item for item in checked if isinstance(item, DoneItem))
        rejected = [
            TaskOutcome(task=done.task, fence=done.fence, outcome=item)
            for done, item in zip(poll.done, checked, strict=True)
            if isinstance(item, Refusal)
        ]
        if poll.hello is not None:
            # Save it now: a worker sends its hello only once per boot, and the root may be killed at any time.
            await self._ledger.call(SaveWorkerStatus(seen=self._fleet.take_unsaved()))
        if poll.voucher is not None and self._vouchers is not None:
            await self._vouchers.adopt(worker.payout, poll.voucher)  # before new earnings are added
        withheld = self._fleet.offers.find_withheld(worker)
        result: PollResult = await self._ledger.call(
            ProcessPoll(
                worker=worker.ref,
                boot=poll.boot,
                facts=worker.facts,
                done=verified,
                failed=tuple(copy_as(FailedItem, failed) for failed in poll.failed),
                released=tuple(LeaseRef(entry.task, entry.fence) for entry in poll.released),
                unstarted=_list_unstarted(poll),
                # The worker still holds tasks that failed verification, so they must not be granted again.
                held=(
                    *(LeaseRef(entry.task, entry.fence) for entry in poll.held),
                    *(LeaseRef(entry.task, entry.fence) for entry in rejected),
                ),
                renew=_list_renewals(poll, rejected),
                charges=tuple((LeaseRef(entry.task, entry.fence), entry.requests) for entry in poll.charges),
                # An earlier offer to everyone may since have been replaced by one to another worker.
                offers=tuple(filterfalse(withheld.__contains__, poll.offers))[: poll.free],
                want=self._limit_want(worker, poll),
                reserved=self._fleet.offers.reserved(exclude=worker) if poll.want else (),
                room=poll.free,
                withheld=tuple(withheld),
            )
        )
        if _are_all_completed([*rejected, *result.ended]) and _includes_all(verified, received):
            received.is_deferred = False  # the ledger has committed the blocks
        if not result.outdated:  # the ledger does not tell a previous boot about pauses
            self._fleet.paused = result.paused
        result = await self._prepare_grants(worker, result)
        self._families.expect_results(result.granted, worker.ref)
        self._update_worker(worker, poll, result)
        vouchers: tuple[SignedVoucher, ...] = ()
        if self._vouchers is not None:
            vouchers = await self._vouchers.since(
                worker.payout, poll.vouchers_seen, earned=result.earned, just_connected=poll.hello is not None
            )
        response = self._build_response(poll, result, rejected, vouchers)
        self._record_grants(worker, poll, result.granted)
        if (report_after_s := self._fleet.load_meter.report_after_s) and not worker.urgent:
            return msgspec.structs.replace(response, report_after_s=report_after_s, at_limit=result.at_limit)
        return response

    def _limit_want(self, worker: Worker, poll: PollRequest) -> int:
        """Return the number of tasks to grant besides the offers.

        If an idle worker was offered a single page, any other has become ready since then, and is another's turn.
        """
        if len(poll.offers) != 1 or poll.held or poll.done:
            return poll.want
        pending = self._fleet.offers.by_task.get(poll.offers[0])
        return 0 if pending is not None and pending.worker is worker else poll.want

    async def _check_results(self, worker: Worker, poll: PollRequest, received: Received) -> list[DoneItem | Refusal]:
        async def check(reported: Sequence[Done]) -> list[DoneItem | Refusal]:
            verified = await verify_all(
                reported,
                worker=worker.ref,
                payout=worker.payout,
                network_id=self._network_id,
                store=self._store,
                ledger=self._ledger,
                received=received,
            )
            with self._fleet.load_meter.suspend_request():  # spot checks wait for the parser, not for the ledger
                checked = await self._families.check_results(verified, worker=worker.ref, boot=poll.boot)
            return await self._families.add_follow_ups(checked, worker.ref, received)

        if self._store.is_local:
            return await check(poll.done)
        outcomes = await self._verifications.collect({(worker.ref, done): done for done in poll.done}, check)
        return [outcomes.get((worker.ref, done), _NOT_CHECKED) for done in poll.done]

    async def _prepare_grants(self, worker: Worker, result: PollResult) -> PollResult:
        """Add what the store has for the grants, and release those that are not ready in time.

        If they were sent late instead, all workers' pages would reach their site together, even if it had been paused
        in the meantime. The task's next grant collects what was prepared.
        """
        facts = worker.facts
        prepare = partial(self._families.prepare_grants, facts=facts)
        if self._store.is_local:
            return msgspec.structs.replace(result, granted=await prepare(result.granted))
        keys = [(grant.task.id, facts.versions.get(grant.task.kind), facts.labels) for grant in result.granted]
        # One crawl's baseline must not delay other tasks. The calls stay together, because they share a size limit.
        batches: dict[JobId | None, dict[Hashable, Granted]] = defaultdict(dict)
        for key, grant in zip(keys, result.granted, strict=True):
            batches[grant.task.job if grant.task.urls else None][key] = grant
        outcomes = await asyncio.gather(*(self._grant_work.collect(batch, prepare) for batch in batches.values()))
        prepared = ChainMap(*outcomes)
        ready, late = [], []
        for key, grant in zip(keys, result.granted, strict=True):
            if key in prepared:
                ready.append(_add_prepared(grant, prepared[key]))
            elif not grant.again:  # otherwise the worker may have the task already
                late.append(LeaseRef(grant.task.id, grant.fence))
        await self._release(worker, late)
        retry_after_s = result.retry_after_s if len(ready) == len(keys) else RETRY_AFTER_OUTAGE_S
        return msgspec.structs.replace(result, granted=tuple(ready), retry_after_s=retry_after_s)

    async def _release(self, worker: Worker, leases: Sequence[LeaseRef]) -> None:
        """Take back grants that were never sent."""
        if not leases:
            return
        op = ProcessPoll(worker=worker.ref, boot="", facts=WorkerFacts(), released=tuple(leases), partial=True)
        with contextlib.suppress(LedgerUnavailable):  # the poll has been applied, and the next one resends the grants
            await self._ledger.call(op)

    def _update_worker(self, worker: Worker, poll: PollRequest, result: PollResult) -> None:
        """Record whether a worker has free slots after its poll, and whether it is waiting for tasks."""
        worker.set_free(poll.free - len(result.granted))
        worker.at_limit = result.at_limit
        # A held result returns its site's token, which a stalled worker does not use.
        self._fleet.has_leftovers |= result.at_limit or (worker.facts.is_stalled and bool(result.ended))
        self._fleet.offers.release(grant.task.id for grant in result.granted)
        self._fleet.offers.close_claimed(worker, poll.offers)
        if result.granted:  # these may be the tasks of a pending wake-up, in which case it will not poll again
            worker.woken = False
        worker.wants_work = len(result.granted) < min(poll.free, len(poll.offers) + poll.want)
        worker.idle_at = worker.last_poll if result == PollResult() and _is_idle_poll(poll) else None
        # A job that was at its limit may now have room, and an answered offer lets the next one be made.
        if worker.free or result.ended or poll.offers:
            self._on_free_slots()

    def _record_grants(self, worker: Worker, poll: PollRequest, grants: Sequence[Granted]) -> None:
        """Count the grants towards the load, except for those whose reports cannot wait."""
        meter = self._fleet.load_meter
        for job in {grant.task.job for grant in grants if is_from_backlog(grant.task, queued_s=grant.queued_s)}:
            meter.record_backlog(job)
        urgent = [
            grant.fence
            for grant in grants
            if not can_report_late(grant.task, grant.terms, poll.limits, has_backlog=meter.has_backlog(grant.task.job))
        ]
        worker.urgent = worker.urgent.intersection(entry.fence for entry in poll.held).union(urgent)
        meter.record_grants(worker.ref, len(grants) - len(urgent))

    def _build_empty_response(self, poll: PollRequest) -> PollResponse:
        """Answer a poll without the ledger. A response that omitted the pause would end it for the worker."""
        return self._build_response(poll, PollResult(paused=self._fleet.paused), [], ())

    def _build_response(
        self, poll: PollRequest, result: PollResult, rejected: list[TaskOutcome], vouchers: tuple[SignedVoucher, ...]
    ) -> PollResponse:
        for via, count in Counter([grant.via for grant in result.granted]).items():
            self._metrics.count("swarm_grants_total", count, via=via.value)
        if poll.offers:
            self._metrics.count("swarm_asks_total", len(poll.offers))
        ended = {(entry.task, entry.fence): entry for entry in (*result.ended, *rejected)}
        reported = [
            *((entry.task, entry.fence) for entry in poll.done),
            *((entry.task, entry.fence) for entry in poll.failed),
            *((entry.task, entry.fence) for entry in poll.released),
        ]
        return PollResponse(
            n=poll.n,
            outcomes=tuple(_build_outcome(key, ended.get(key)) for key in dict.fromkeys(reported)),
            grants=tuple(
                grant_of(granted, self._families.get_robots_rules(granted.task.url)) for granted in result.granted
            ),
            renewed=tuple(
                Renewed(task=lease.task, fence=lease.fence, lease_s=lease.lease_s) for lease in result.renewed
            ),
            lost=result.lost,
            cancelled=result.cancelled,
            paused=result.paused,
            retry_after_s=result.retry_after_s,
            outdated=result.outdated,
            faults=result.faults,
            live_workers=self._fleet.live_count(),
            spread_s=self._fleet.spread_s(),
            roots=self._roots(),
            vouchers=vouchers,
        )


def _add_prepared(grant: Granted, prepared: Granted) -> Granted:
    """Copy what ``prepare_grants`` has changed, possibly in an earlier grant of the same task."""
    replace, source = msgspec.structs.replace, prepared.task
    task = replace(grant.task, spec=source.spec, earlier=source.earlier, arguments=source.arguments)
    return replace(grant, task=task)


def _remove_arguments(response: PollResponse) -> PollResponse:
    """Return the response to repeat. The first one may have been lost because it was too large for the link."""
    if not any(grant.task.arguments for grant in response.grants):
        return response
    replace = msgspec.structs.replace
    grants = tuple(replace(grant, task=replace(grant.task, arguments={})) for grant in response.grants)
    return replace(response, grants=grants)


def _are_all_completed(outcomes: Sequence[TaskOutcome]) -> bool:
    return all(ended.outcome is Status.COMPLETED for ended in outcomes)


def _includes_all(results: Sequence[DoneItem], received: Received) -> bool:
    """Return whether a bundle has only these results' records. Some results may have come with an earlier poll."""
    return received.frames.keys() <= {item.call_record.cid for item in results if item.call_record is not None}


def _list_renewals(poll: PollRequest, rejected: Sequence[TaskOutcome]) -> tuple[LeaseRef, ...]:
    """Return the leases that the worker asks to renew, and those whose results are still being checked."""
    return (
        *(LeaseRef(entry.task, entry.fence) for entry in poll.held if entry.renew),
        *(LeaseRef(entry.task, entry.fence) for entry in rejected if entry.outcome is _NOT_CHECKED),
    )


def _list_unstarted(poll: PollRequest) -> tuple[TaskId, ...]:
    return tuple(entry.task for entry in poll.released if entry.is_unstarted)


def _is_idle_poll(poll: PollRequest) -> bool:
    """Return whether the worker holds no leases, reports nothing and will accept any task."""
    return poll.want > 0 and not _has_content(poll)


def _has_content(poll: PollRequest) -> bool:
    return bool(poll.offers or poll.held or poll.done or poll.failed or poll.released or poll.hello or poll.voucher)


def grant_of(granted: Granted, rules: str | None = None) -> Grant:
    """Convert a grant to its wire format, with the site's robots.txt rules if given."""
    task = granted.task
    if task.request is not None:  # the request options replace their digest
        task = msgspec.structs.replace(
            task, spec={name: value for name, value in task.spec.items() if name != REQUEST_DIGEST_KEY}
        )
    return Grant(
        task=task, fence=granted.fence, lease_s=granted.lease_s, via=granted.via.value, robots=rules, host=granted.terms
    )


def _build_outcome(key: tuple[TaskId, int], ended: TaskOutcome | None) -> Outcome:
    if ended is not None:
        return outcome_of(ended)
    unknown = Refusal(RefusalCode.INTERNAL, "the ledger returned no outcome for this task; report it again")
    return Outcome(task=key[0], fence=key[1], error=error_body(unknown))
