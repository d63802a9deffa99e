"""Store, upload and say what came of executions. Result → journal → IPFS → report.

An outcome is in the journal before anything is said of it. One loop uploads what waits there, together, and says it.
Where the IPFS address is down it tries again with growing waits, and wanting stops; nothing is lost. Where the disk is
full outcomes wait in memory, and wanting stops as well. This step knows the door only by the hooks it is given.
"""

from __future__ import annotations

import contextlib
import math
import random
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final, Protocol

import attrs
import msgspec
import structlog
import trio

from swarm.content.cid import build
from swarm.content.manifest import Manifest, decode_manifest, encode_manifest
from swarm.errors import MalformedInput, StoreFull
from swarm.logs import working_on
from swarm.model import Cid, Reason, TaskId
from swarm.protocol.poll import CompletionProof, Done, Failed, Grant
from swarm.wire import MAX_INLINE_MANIFEST_BYTES
from swarm.worker.outbox.block_sender import (
    FIRST_WAIT_S,
    HOLD_IPFS,
    LAST_WAIT_S,
    BlockSender,
    Key,
    PutBlocks,
    SendBlocks,
    growing_waits,
    upload_all,
)
from swarm.worker.outbox.records import Record, State
from swarm.worker.outbox.storage import Storage
from swarm.worker.results import Broken, Deferred, Executed, Result
from swarm.worker.wake import Wake

__all__ = ["HOLD_IPFS", "LAST_WAIT_S", "Holds", "Hooks", "PutBlocks", "Uploads", "owed_roots"]

log = structlog.get_logger()

#: Results of less than this are uploaded one upload at a time, so that many go together: what each costs the root is
#: shared.
SMALL_RESULT_BYTES: Final = 1024 * 1024
#: From the beginning of one such upload to that of the next: under load several results gather, an idle worker's first
#: one waits for nothing.
UPLOAD_EVERY_S: Final = 0.1
#: A slow machine is helped by more of them together; a far door isn't made slower by more than this.
LONGEST_PAUSE_S: Final = 0.5
#: One upload holds no more than that, and its last result.
TOGETHER_BYTES: Final = 4 * 1024 * 1024
#: Uploads of larger results at a time; they wait for the network and the disk, not for the CPU.
UPLOADS_AT_ONCE: Final = 4
#: The root says that it can't read what we uploaded; after so many tries the task is reported as failed.
UNREADABLE_TRIES: Final = 3

HOLD_DISK: Final = "the disk is full"
HOLD_OWED: Final = "too many results wait to be taken"


class Holds(Protocol):
    """Holds records across a kill; ``swarm.worker.outbox.journal.Journal`` does. Its methods say what they mean."""

    @property
    def owed_bytes(self) -> int: ...

    def __len__(self) -> int: ...

    def records(self, state: State) -> list[Record]: ...

    def get(self, task: TaskId, fence: int) -> Record | None: ...

    async def put(self, record: Record) -> None: ...

    async def keep(self, record: Record) -> None: ...

    def forget(self, task: TaskId, fence: int) -> None: ...

    def take(self, task: TaskId, fence: int, *, term: int) -> None: ...

    def taken_before(self, term: int) -> list[Record]: ...

    def flush(self) -> None: ...


#: A grant and the CID of its result → the worker's signature.
Prove = Callable[[Grant, Cid], Awaitable[CompletionProof | None]]


@attrs.frozen(kw_only=True)
class Hooks:
    """What this step tells the rest of the worker.

    Args:
        executed: a slot's result is being stored; False where its lease is gone.
        uploading: a result is in the journal, and only has to reach the root; its slot is free.
        report: say an outcome; False where its lease is gone, so that it isn't said.
        adopt: say an outcome of an earlier boot.
        holds: a result of an earlier boot is on its way to the root.
        give_back: release a lease; the seconds say how long to ask for less.
        abandon: release a lease whose result is lost here.
        hold: stop asking, for a reason.
        resume: end that.
        judge: whether a failure is our own fault, so that it is given back instead.
        succeeded: a site was reached.
    """

    executed: Callable[[int], bool]
    uploading: Callable[[int], None] = lambda _fence: None
    report: Callable[[Done | Failed], bool]
    adopt: Callable[[Done | Failed], None]
    holds: Callable[[TaskId, int], None] = lambda _task, _fence: None
    give_back: Callable[[Deferred], None]
    abandon: Callable[[int], None]
    hold: Callable[[str], None]
    resume: Callable[[str], None]
    judge: Callable[[Broken], bool]
    succeeded: Callable[[Executed], None]


class Uploads:
    """The outcomes on their way to the door.

    Args:
        journal: holds them.
        storage: has their blocks.
        open_uploader: makes an uploader; there is one for each upload at a time.
        send_blocks: tried first, where results are small.
        max_owed_bytes: above this wanting stops.
        rng: spreads the waits.
        prove: signs that a granted task is done; None signs nothing.
        provide: called with the roots of what was stored and uploaded, so that others find it here.
        term: of the root's ledger now.
        awaits_pay: whether a result is to be paid by a voucher that hasn't come.
    """

    def __init__(
        self,
        journal: Holds,
        storage: Storage,
        hooks: Hooks,
        *,
        open_uploader: Callable[[], PutBlocks],
        max_owed_bytes: int,
        rng: random.Random,
        send_blocks: SendBlocks = upload_all,
        prove: Prove | None = None,
        provide: Callable[[Iterable[Cid]], None] = lambda _: None,
        term: Callable[[], int] = lambda: 0,
        awaits_pay: Callable[[Done], bool] = lambda _: False,
    ) -> None:
        self._term = term
        self._awaits_pay = awaits_pay
        self._prove = prove
        self._provide = provide
        self._journal = journal
        self._storage = storage
        self._hooks = hooks
        self._sender = BlockSender(
            storage,
            open_uploader=open_uploader,
            send_blocks=send_blocks,
            hold=hooks.hold,
            resume=hooks.resume,
            rng=rng,
        )
        self._max_owed_bytes = max_owed_bytes
        self._rng = rng
        # What waits for its upload is in the journal, and bounded by ``max_owed_bytes``.
        self._put_small, self._small = trio.open_memory_channel[Record](math.inf)
        self._put_large, self._large = trio.open_memory_channel[Record](math.inf)
        self._earlier: set[Key] = set()
        self._unreadable: dict[Key, int] = {}
        #: Tasks whose results a root took that has forgotten them.
        self._taken_before: set[TaskId] = set()
        #: Poked when too few slots work to let results gather.
        self._hurried = Wake()
        #: Poked when the door has answered an outcome.
        self._settled = Wake()

    # ── from a slot ───────────────────────────────────────────────────────────────────────────────────────────────

    async def take(self, result: Result) -> None:
        """Write one result to the journal. It is said at once, or once what it names is uploaded."""
        if isinstance(result, Executed):
            await self._take_executed(result)
        elif isinstance(result, Broken):
            await self._take_broken(result)
        else:
            self._storage.release(result.grant.fence)
            self._hooks.give_back(result)

    async def _take_broken(self, result: Broken) -> None:
        self._storage.release(result.grant.fence)
        if self._hooks.judge(result):
            return
        failed = Failed(
            task=result.grant.task.id,
            fence=result.grant.fence,
            reason=result.reason,
            detail=result.detail,
            retryable=result.retryable,
            retry_after_s=result.retry_after_s,
            ran_s=result.ran_s,
        )
        await self._hold_and_say(failed)

    async def _take_executed(self, result: Executed) -> None:
        self._hooks.succeeded(result)
        self._hooks.executed(result.grant.fence)
        try:
            body = encode_manifest(result.manifest)
        except MalformedInput as fault:
            await self._take_broken(
                Broken(grant=result.grant, reason=Reason.TOO_LARGE, detail=str(fault), ran_s=result.ran_s)
            )
            return
        await self._take_manifest(result.grant, result.manifest, body, ran_s=result.ran_s)

    async def reuse(self, grant: Grant, kept: Record) -> None:
        """Use a kept result for a new grant of its task."""
        with working_on(grant.task.id, grant.fence):
            log.info("kept_result_used", kept_fence=kept.fence)
            body = kept.manifest or b""
            accepted = isinstance(kept.report, Done) and kept.report.accepted
            await self._take_manifest(grant, decode_manifest(body), body, ran_s=kept.ran_s, accepted=accepted)
            if kept.fence != grant.fence:  # else it is the one that was just written
                self._journal.forget(kept.task, kept.fence)

    async def _take_manifest(
        self, grant: Grant, manifest: Manifest, body: bytes, *, ran_s: float, accepted: bool = False
    ) -> None:
        done = msgspec.structs.replace(_done(grant.task.id, grant.fence, body, ran_s=ran_s), accepted=accepted)
        if self._prove is not None and manifest.has_news and not accepted:  # else no voucher is to be expected for it
            done = msgspec.structs.replace(done, proof=await self._prove(grant, done.cid))
        is_whole = not manifest.brought() and done.manifest is not None
        record = Record(
            task=grant.task.id,
            fence=grant.fence,
            state=State.READY if is_whole else State.STORED,
            manifest=body,
            report=done,
            ran_s=ran_s,
            size_bytes=len(body) + sum(ref.size_bytes for ref in manifest.brought()),
        )
        await self._hold(record)
        if is_whole:
            await self._say(record)
        else:
            self._upload(record)

    # ── uploading ─────────────────────────────────────────────────────────────────────────────────────────────────

    def _upload(self, record: Record) -> None:
        """Have a result uploaded. A large one keeps its slot: uploads must keep up with fetches."""
        if record.size_bytes < SMALL_RESULT_BYTES:
            self._hooks.uploading(record.fence)
            self._put_small.send_nowait(record)
        else:
            self._put_large.send_nowait(record)

    async def run(self) -> None:
        """Upload what waits, and say it; runs until it is cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._send, self._small, UPLOAD_EVERY_S)
            for _ in range(UPLOADS_AT_ONCE):
                nursery.start_soon(self._send, self._large, 0.0)

    async def _send(self, waiting: trio.MemoryReceiveChannel[Record], every_s: float) -> None:
        """Upload and say results, those together that wait together.

        Args:
            waiting: the results.
            every_s: at least so long from the beginning of one upload to that of the next, and twice as long as it took
                after its end, but at most ``LONGEST_PAUSE_S``; 0 where nothing gathers.
        """
        async for first in waiting:
            records = [first]
            with contextlib.suppress(trio.WouldBlock):
                while sum(record.size_bytes for record in records) < TOGETHER_BYTES:
                    records.append(waiting.receive_nowait())
            began_at = trio.current_time()
            is_readable = not any(record.key in self._unreadable for record in records)
            lost = await self._sender.send(records, by_door=is_readable)
            for record in records:
                with working_on(record.task, record.fence):
                    if record.key in lost:
                        log.error("result_lost", reason=lost[record.key])
                        await self._fail(record, lost[record.key])
                    else:
                        self._provide(_roots_of(record.manifest or b""))
                        await self._say(record)
            if every_s:
                with trio.move_on_after(LONGEST_PAUSE_S):  # what was sent ahead of its turn is answered by that
                    while any(self._journal.get(*record.key) is not None for record in records):
                        await self._settled.wait()
                ended_at = trio.current_time()
                pause_s = min(2 * (ended_at - began_at), LONGEST_PAUSE_S)
                until = max(began_at + every_s, ended_at + pause_s)
                await self._hurried.wait(max(0.0, until - trio.current_time()))

    def hurry(self) -> None:
        """Let no more results gather: the turn that reports them asks for more tasks."""
        self._hurried.poke()

    def reconnected(self) -> None:
        """The door is back."""
        self._sender.begin_anew()

    def close(self) -> None:
        """Close the connections to the IPFS address."""
        self._sender.close()

    # ── saying ────────────────────────────────────────────────────────────────────────────────────────────────────

    async def _fail(self, record: Record, detail: str) -> None:
        """Say that a result can't be had any more."""
        await self._hold_and_say(
            Failed(
                task=record.task,
                fence=record.fence,
                reason=Reason.EXECUTOR_ERROR,
                detail=detail[:500],
                ran_s=record.ran_s,
            )
        )

    async def _hold_and_say(self, failed: Failed) -> None:
        record = Record(task=failed.task, fence=failed.fence, state=State.READY, report=failed, ran_s=failed.ran_s)
        await self._hold(record)
        await self._say(record)

    async def _say(self, record: Record) -> None:
        """Say an outcome that the journal has; where its lease is over, its result is kept."""
        self._storage.release(record.fence)
        if record.report is None:
            return
        if record.key in self._earlier:
            self._hooks.adopt(record.report)
        elif not self._hooks.report(record.report):
            await self.shelve(record)

    async def _hold(self, record: Record) -> None:
        """Write a record to the journal; a full disk is waited for."""
        waits = growing_waits(self._rng)
        while True:
            try:
                await self._journal.put(record)
            except StoreFull as full:
                log.warning("journal_waits", reason=str(full))
                self._hooks.hold(HOLD_DISK)
                await self._storage.evict()
                await trio.sleep(next(waits))
            else:
                self._hooks.resume(HOLD_DISK)
                self._check_owed()
                return

    def _check_owed(self) -> None:
        if self._journal.owed_bytes > self._max_owed_bytes:
            self._hooks.hold(HOLD_OWED)
        else:
            self._hooks.resume(HOLD_OWED)

    # ── what the door answered ────────────────────────────────────────────────────────────────────────────────────

    def settled(self, report: Done | Failed, *, taken: bool = False) -> None:
        """The door took an outcome, or refused it for good: it is owed no more."""
        key = (report.task, report.fence)
        self._earlier.discard(key)
        self._unreadable.pop(key, None)
        self._taken_before.discard(report.task)
        if taken:
            self._journal.take(*key, term=self._term())
        else:
            self._journal.forget(*key)
        if not len(self._journal):  # no other outcome may come for long, which this would be written with
            with contextlib.suppress(StoreFull):
                self._journal.flush()
        self._settled.poke()
        self._check_owed()

    async def shelve(self, record: Record | Done) -> None:
        """A lease is over: keep its result for a new grant of the task."""
        kept = self._journal.get(record.task, record.fence)
        self._earlier.discard((record.task, record.fence))
        if kept is None or kept.manifest is None:
            self._journal.forget(record.task, record.fence)
            return
        try:
            await self._journal.keep(kept)
        except StoreFull:
            self._journal.forget(record.task, record.fence)

    async def unreadable(self, report: Done) -> None:
        """The root can't read what the manifest names: upload it again, and say it again."""
        key = (report.task, report.fence)
        record = self._journal.get(*key)
        if record is None or record.manifest is None:
            log.error("result_lost", task_id=report.task, fence=report.fence, reason="the journal doesn't have it")
            self._unreadable.pop(key, None)
            self._earlier.discard(key)
            self._hooks.abandon(report.fence)
            return
        tries = self._unreadable[key] = self._unreadable.get(key, 0) + 1
        log.warning("result_unreadable", task_id=report.task, fence=report.fence, tries=tries)
        if tries >= UNREADABLE_TRIES:
            await self._fail(record, "the root can't read the result at the IPFS address")
            return
        await trio.sleep(FIRST_WAIT_S * tries)
        self._upload(record)

    def recover(self) -> None:
        """Take up what an earlier boot left: what is ready is said first, what isn't uploaded is uploaded."""
        for record in self._journal.records(State.READY):
            if record.report is not None:
                self._earlier.add(record.key)
                self._hooks.adopt(self._with_pay(record.report))
        for record in self._journal.records(State.STORED):
            self._earlier.add(record.key)
            self._hooks.holds(*record.key)
            # An earlier version made the report only once the result was uploaded.
            report = record.report or _done(*record.key, record.manifest or b"", ran_s=record.ran_s)
            self._upload(attrs.evolve(record, report=report))
        if len(self._journal):
            states = {state.value: len(self._journal.records(state)) for state in State}
            log.info("journal_recovered", **states)

    def reclaim(self) -> list[Record]:
        """The root was restored from a backup: hold what its predecessor took, until ``hand_in_again`` has said it."""
        taken = [one for one in self._journal.taken_before(self._term()) if one.key not in self._earlier]
        for record in taken:
            self._earlier.add(record.key)
            self._taken_before.add(record.task)
            self._hooks.holds(*record.key)
        return taken

    def was_taken_before(self, task: TaskId) -> bool:
        """Whether a root took a result of this task that has forgotten it, and has no other yet."""
        return task in self._taken_before

    async def hand_in_again(self, taken: Sequence[Record]) -> None:
        """Upload and say results once more, and which of them are paid for."""
        for record in taken:
            if record.report is not None:
                again = attrs.evolve(record, report=self._with_pay(record.report))
                await self._hold(again)
                self._upload(again)

    def _with_pay(self, report: Done | Failed) -> Done | Failed:
        """Say of a result that a root may have taken before it was restored whether it is paid for."""
        if isinstance(report, Failed) or not self._term():  # never restored; and an older root doesn't know the word
            return report
        return msgspec.structs.replace(report, accepted=report.accepted or not self._awaits_pay(report))


def _done(task: TaskId, fence: int, body: bytes, *, ran_s: float) -> Done:
    """What is said of a result, by its manifest."""
    inline = body if len(body) <= MAX_INLINE_MANIFEST_BYTES else None
    return Done(task=task, fence=fence, cid=build(body).root, manifest=inline, ran_s=ran_s)


def _roots_of(body: bytes) -> list[Cid]:
    """The roots of a result: what its manifest names, then the manifest, which is looked for first."""
    return [*(ref.cid for ref in decode_manifest(body).brought()), build(body).root]


def owed_roots(journal: Holds) -> set[Cid]:
    """The roots of all contents that the journal still needs."""
    roots: set[Cid] = set()
    for state in State:
        for record in journal.records(state):
            if record.manifest is not None:
                roots |= {ref.cid for ref in decode_manifest(record.manifest).brought()}
    return roots
