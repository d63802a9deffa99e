"""Generator of a root's data with tasks in every state.

    PYTHONPATH=CHECKOUT python store.py DIRECTORY TASKS [LEDGER]

``scripts/dev/old_data`` runs this with an older release's code, so it uses the names of the first release. It writes
DIRECTORY, and that release's view of the data to ``DIRECTORY.snapshot.jsonl.gz``.
"""

from __future__ import annotations

import asyncio
import contextlib
import gzip
import itertools
import os
import random
import sys
import time
import uuid
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any, Final

import msgspec
import orjson
import uuid6
from rendezvous.ledger.admin_ops import (
    Enrol,
    KeepApart,
    Pause,
    PutInvite,
    PutKey,
    Quarantine,
    Revoke,
    SetAllowance,
)
from rendezvous.ledger.money_ops import (
    Attempt,
    Buried,
    ChannelSeen,
    ClaimSender,
    Finalized,
    IntentState,
    Item,
    Mined,
    Record,
    Replaced,
    SeeChannels,
    Sender,
    Sent,
    Signed,
)
from rendezvous.ledger.ops import (
    Cancel,
    DoneItem,
    FailedItem,
    Granted,
    HoldHost,
    KeepAcceptance,
    PreparedTask,
    SeenWorker,
    SeeWorkers,
    SetHostPace,
    SignedCompletion,
    Submit,
    SubmitResult,
    TakeTurn,
)
from rendezvous.ledger.values import WorkerFacts, WorkerRef
from rendezvous.policy.pauses import Scope
from swarm.blocks import BlockStore
from swarm.content.cid import raw_cid

from rendezvous.apps.table import LEDGER_HOOKS
from rendezvous.directory import open_directory
from rendezvous.ledger.ledger import Ledger, open_ledger
from rendezvous.ledger.settings import LedgerSettings
from swarm.content.manifest import ContentRef, Manifest, UrlOutcome, encode_manifest
from swarm.model import Role, Settle, Status
from swarm.wire import Requires

PAYER: Final = "0x" + "9" * 40
CONTRACT: Final = "0x" + "8" * 40
REWARD_WEI: Final = 10**15
BATCH: Final = 500
#: Long enough that nothing expires, becomes due or is archived before the data is opened.
LONG_S: Final = 100 * 365 * 86_400.0
KINDS: Final = frozenset({"noop", "scrape"})

#: Fraction of the tasks in each state.
SHARES: Final = {
    "done": 0.40,
    "pending": 0.25,
    "failed": 0.06,
    "backing_off": 0.04,
    "delayed": 0.04,
    "cancelled": 0.05,
    "leased": 0.02,
    "paused": 0.02,
    "funded": 0.02,
    "paid": 0.02,
    "owed": 0.02,
    "refunded": 0.01,
    "unmined": 0.01,
    "unfunded": 0.01,
    "vouchers": 0.04,
}


class Clock:
    """A manual clock, so that nothing expires while the data is generated."""

    def __init__(self) -> None:
        self.at = time.time()

    def __call__(self) -> float:
        return self.at


class Store:
    """A builder of ledger contents. The same ``rng`` seed gives the same data, except for times."""

    def __init__(self, ledger: Ledger, blocks: BlockStore, clock: Clock, rng: random.Random) -> None:
        self._ledger = ledger
        self._blocks = blocks
        self._clock = clock
        self._rng = rng
        self._numbers = itertools.count(1)
        #: Two machines of two owners.
        self.workers = [
            WorkerRef("0x" + name * 40, str(uuid.UUID(int=rng.getrandbits(128), version=4))) for name in "ab"
        ]
        self.keys: dict[str, str] = {}
        self.fences: dict[str, int] = {}

    async def accounts(self) -> None:
        """Create keys for each role, invites, allowances and workers."""
        for role, owner in ((Role.REQUESTER, "alice"), (Role.REQUESTER, "bob"), (Role.REQUESTER, "revoked")):
            await self._ledger.call(PutKey(digest=self._key(owner), role=role, owner=owner))
        for name in ("newcomers", "used"):
            uses = 1 if name == "used" else 1_000
            await self._ledger.call(PutInvite(digest=self._key(f"invite {name}"), uses=uses, expires_in_s=LONG_S))
        for number, worker in enumerate(self.workers):
            refused = await self._ledger.call(
                Enrol(
                    challenge=f"challenge-{number}",
                    worker=worker,
                    payout=worker.address,
                    peer_id=f"peer-{number}",
                    key_digest=self._key(f"worker {number}"),
                    invite_digest=_digest(self.keys["invite newcomers" if number else "invite used"]),
                )
            )
            assert refused is None, refused
        seen = tuple(
            SeenWorker(
                worker=worker,
                payout=worker.address,
                peer_id=f"peer-{number}",
                boot=_boot(worker),
                hello="{}",
                stats="{}",
                at=self._clock(),
            )
            for number, worker in enumerate(self.workers)
        )
        await self._ledger.call(SeeWorkers(seen=seen))
        for owner in ("alice", "bob"):
            await self._ledger.call(SetAllowance(owner=owner, amount_wei=10**24))
        await self._ledger.call(Revoke(owner="revoked", who="operator", why="left"))

    async def rules(self, paused_job: str) -> None:
        """Create pauses, quarantines and rate limits."""
        for scope, name in ((Scope.HOST, "paused.test"), (Scope.JOB, paused_job)):
            await self._ledger.call(Pause(scope=scope, name=name, who="operator", why="asked to"))
        worker, host = self.workers[0], "quarantined.test"
        await self._ledger.call(Quarantine(worker=worker, host=host, for_s=LONG_S, who="operator", why="turned away"))
        await self._ledger.call(KeepApart(host="apart.test", who="operator", why="few at a time"))
        await self._ledger.call(SetHostPace(host="slow.test", rate_per_s=0.1, burst=1.0, one_at_a_time=True))
        await self._ledger.call(HoldHost(host="held.test", for_s=LONG_S, why="robots.txt can't be read"))

    def _key(self, name: str) -> bytes:
        self.keys[name] = f"{self._rng.getrandbits(160):040x}"
        return _digest(self.keys[name])

    async def submit(
        self, count: int, *, name: str, owner: str = "alice", paid: Settle | None = None, **task: Any
    ) -> str:
        """Submit a job and return its ID."""
        job = str(uuid6.uuid7())
        for start in range(0, count, BATCH):
            tasks = tuple(self._task(name, paid=paid, **task) for _ in range(min(BATCH, count - start)))
            result = await self._ledger.call(
                Submit(
                    owner=owner,
                    job=job,
                    job_named=start > 0,
                    name=name,
                    tasks=tasks,
                    charged=paid is not None,
                    budget_wei=10**22 if paid is not None and start == 0 else None,
                    settle=paid or Settle.TASK,
                    idempotency_key=f"{name}-{start}",
                    body_digest=b"body",
                )
            )
            assert isinstance(result, SubmitResult), result
        return job

    def _task(self, name: str, *, paid: Settle | None, **overrides: Any) -> PreparedTask:
        number = next(self._numbers)
        host = overrides.pop("host", f"{name.replace('_', '-')}-{number % 7}.test")
        values: dict[str, Any] = {
            "id": str(uuid6.uuid7()),
            "kind": "noop",
            "urls": (f"http://{host}/{number}",),
            "host": host,
            "spec": {},
            "meta": {"number": number},
            "priority": number % 10,
            "tier": "bulk" if number % 3 else "interactive",
            "requires": Requires(),
            "reward_wei": 0 if paid is None else REWARD_WEI,
            "max_attempts": 3,
            "max_run_s": 300.0,
            "not_before_s": 0.0,
            "expires_in_s": LONG_S,
            "dedupe_key": f"number {number}",
            "dedupe_ttl_s": LONG_S,
            **overrides,
        }
        return PreparedTask(**values)

    async def claim(self, count: int) -> AsyncIterator[tuple[WorkerRef, tuple[Granted, ...]]]:
        """Claim tasks, alternating between the workers."""
        for worker in itertools.cycle(self.workers):
            if count <= 0:
                return
            taken = await self._poll(worker, want=min(BATCH, count))
            assert taken.granted, f"{count} tasks aren't granted"
            count -= len(taken.granted)
            self.fences.update({grant.task.id: grant.fence for grant in taken.granted})
            yield worker, taken.granted

    async def _poll(self, worker: WorkerRef, **fields: Any) -> Any:
        return await self._ledger.call(
            TakeTurn(worker=worker, boot=_boot(worker), facts=WorkerFacts(kinds=KINDS), partial=True, **fields)
        )

    async def complete(self, count: int, *, signs: bool = False) -> None:
        """Complete tasks, storing a page and a row for each."""
        async for worker, granted in self.claim(count):
            done = tuple(self._result(worker, grant, signs) for grant in granted)
            response = await self._poll(worker, done=done)
            assert {ended.outcome for ended in response.ended} == {Status.COMPLETED}, response

    def _result(self, worker: WorkerRef, grant: Granted, signs: bool) -> DoneItem:
        task = grant.task
        contents = [f"<h1>{task.urls[0]}</h1>".encode(), orjson.dumps({"title": task.urls[0]}) + b"\n"]
        refs = [ContentRef(cid=raw_cid(content), size_bytes=len(content)) for content in contents]
        for ref, content in zip(refs, contents, strict=True):
            self._blocks.put(ref.cid, content)
        outcome = UrlOutcome(url=task.urls[0], status=200, body=refs[0], records=refs[1], record_count=1)
        manifest = encode_manifest(
            Manifest(task=task.id, worker=worker.address, kind=task.kind, meta=task.meta, outcomes=(outcome,))
        )
        signed = SignedCompletion(generation=1, payout=worker.address, signature="0x" + "5" * 130)
        return DoneItem(
            task=task.id,
            fence=grant.fence,
            cid=raw_cid(manifest),
            size_bytes=sum(map(len, contents)),
            manifest=manifest,
            ran_s=0.5,
            signed=signed if signs else None,
        )

    async def fail(self, count: int, reason: str, **options: Any) -> None:
        async for worker, granted in self.claim(count):
            failed = tuple(
                FailedItem(task=grant.task.id, fence=grant.fence, reason=reason, detail="as asked", **options)
                for grant in granted
            )
            await self._poll(worker, failed=failed)

    async def settle(self, *, buried: bool = False, unmined: bool = False) -> None:
        """Record the queued intents as mined and final, without a chain. ``unmined`` leaves two attempts pending."""
        claim = ClaimSender(
            address=PAYER,
            holder="root",
            chain_id=31337,
            contract=CONTRACT,
            nonce=0,
            anchor_number=1,
            anchor_hash="0x" + "1" * 64,
            balance_wei=0,
        )
        sender = await self._ledger.call(claim)
        assert isinstance(sender, Sender), sender
        intents = await self._ledger.read(lambda reader: reader.intents(PAYER))
        queued = [intent for intent in intents if intent.state is IntentState.QUEUED]
        for nonce, start in enumerate(range(0, len(queued), BATCH), sender.next_nonce):
            digest = f"0x{nonce:064x}"
            attempt = Attempt(number=0, hash=digest, raw=b"signed", max_fee_wei=2, tip_wei=1)
            items = tuple(Item(n=intent.n, kind=intent.kind) for intent in queued[start : start + BATCH])
            signed = Signed(
                nonce=nonce,
                data=b"data",
                value_wei=0,
                draw_wei=0,
                gas=21_000,
                block=nonce,
                attempt=attempt,
                items=items,
            )
            mined = Mined(nonce=nonce, hash=digest, number=nonce + 2, block_hash=digest)
            entries: list[Any] = [signed, Sent(nonce=nonce), mined, Finalized(nonce=nonce, ok=True)]
            if buried:
                entries.append(Buried(nonce=nonce, number=nonce + 2, block_hash=digest))
            if unmined:
                replacement = Attempt(number=1, hash=f"0xf{nonce:063x}", raw=b"replacement", max_fee_wei=4, tip_wei=2)
                entries = [signed, Sent(nonce=nonce), Replaced(nonce=nonce, block=nonce + 1, attempt=replacement)]
            written = await self._ledger.call(Record(address=PAYER, epoch=sender.epoch, entries=tuple(entries)))
            assert isinstance(written, tuple), written
            assert all(written), written

    async def accept_receipts(self) -> None:
        """Store the root's signature for one receipt."""
        worker = self.workers[0]
        async for task in self._tasks(status=Status.COMPLETED):
            if task.reward_wei != "0" and task.assignee == worker.address:
                await self._ledger.call(
                    KeepAcceptance(task=task.id, generation=1, signature="0x" + "5" * 130, acceptance='{"v": 1}')
                )
                return

    async def see_channels(self) -> None:
        """Record each channel as funded for half of its vouchers, and partly redeemed."""
        for worker in self.workers:
            channel = await self._ledger.read(lambda reader, payee=worker.address: reader.channel(PAYER, payee))
            if channel is not None:
                half = channel.owed_wei // REWARD_WEI // 2 * REWARD_WEI
                redeemed = half // REWARD_WEI // 2 * REWARD_WEI
                seen = ChannelSeen(payee=worker.address, locked_wei=half - redeemed, settled_wei=redeemed)
                await self._ledger.call(SeeChannels(payer=PAYER, number=9, seen=(seen,)))

    async def _tasks(self, **filters: Any) -> AsyncIterator[Any]:
        cursor: str | None = None
        while True:
            page = await self._ledger.read(lambda reader, at=cursor: reader.tasks(cursor=at, limit=BATCH, **filters))
            for task in page.items:
                yield task
            cursor = page.next
            if cursor is None:
                return

    async def dump(self) -> AsyncIterator[dict[str, Any]]:
        """Yield the ledger's contents as its reader returns them."""
        read = self._ledger.read
        yield {"at": self._clock()}
        yield {"keys": self.keys}
        yield {"workers": [[worker.address, worker.instance, _boot(worker)] for worker in self.workers]}
        yield {"counts": await read(lambda reader: reader.counts())}
        yield {"jobs": (await read(lambda reader: reader.jobs(limit=1_000))).items}
        yield {"pauses": await read(lambda reader: reader.pauses())}
        yield {"quarantines": await read(lambda reader: reader.quarantines(now=self._clock()))}
        yield {"acts": await read(lambda reader: reader.acts())}
        yield {"allowances": [await read(lambda reader, of=owner: reader.allowance(of)) for owner in ("alice", "bob")]}
        yield {"sender": await read(lambda reader: reader.sender(PAYER))}
        yield {"intents": await read(lambda reader: reader.intents(PAYER))}
        yield {"transactions": (await read(lambda reader: reader.book(PAYER, now=self._clock()))).transactions}
        yield {"channels": await read(lambda reader: reader.channels(PAYER))}
        moves: dict[str, list[str]] = {}
        after = 0
        while events := await read(lambda reader, last=after: reader.events_after(last)):
            for event in events:
                moves.setdefault(event.task, []).append(event.move)
            after = events[-1].id
        async for task in self._tasks():
            yield {"task": task, "moves": moves[task.id]}


def _digest(secret: str) -> bytes:
    from rendezvous.door.auth import digest_of

    return digest_of(secret)


def _boot(worker: WorkerRef) -> str:
    return f"boot-{worker.address[2:6]}"


async def store(directory: Path, tasks: int, location: str | None) -> None:
    """Write the data directory and its snapshot."""
    counts = {state: max(3, round(tasks * share)) for state, share in SHARES.items()}
    settings = LedgerSettings(host_rate_per_s=0, newcomer_budget=0, payer=PAYER, first_lease_s=LONG_S)
    clock = Clock()
    with open_directory(directory, name="stored") as root:
        blocks = BlockStore(root.blocks, max_bytes=None)
        async with open_ledger(location or root.ledger_url, settings, hooks=LEDGER_HOOKS, clock=clock) as ledger:
            builder = Store(ledger, blocks, clock, random.Random(tasks))
            await builder.accounts()
            for step in _steps(builder, counts):
                await step
                clock.at += 0.1
            with gzip.open(f"{directory}.snapshot.jsonl.gz", "wb", compresslevel=9) as snapshot:
                async for line in builder.dump():
                    snapshot.write(msgspec.json.encode(line) + b"\n")


def _steps(builder: Store, counts: dict[str, int]) -> Iterator[Any]:
    """Yield the steps in order. Tasks to be claimed are submitted before those that stay pending."""

    def announce(state: str) -> int:
        print(f"{counts[state]:7} {state}", flush=True)
        return counts[state]

    count = announce("done")
    scrape = {"extract": {"title": "h1::text"}}
    yield builder.submit(count, name="done", kind="scrape", spec=scrape)
    yield builder.complete(count)
    count = announce("failed")
    yield builder.submit(count, name="failed", owner="bob")
    yield builder.fail(count, "http_4xx")
    count = announce("backing_off")
    yield builder.submit(count, name="backing_off", owner="bob")
    yield builder.fail(count, "executor_error", retryable=True)
    count = announce("paid")
    yield builder.submit(count, name="paid", paid=Settle.TASK)
    yield builder.settle()
    yield builder.complete(count, signs=True)
    yield builder.settle(buried=True)
    count = announce("refunded")
    yield builder.submit(count, name="refunded", paid=Settle.TASK)
    yield builder.settle()
    yield builder.fail(count, "http_4xx")
    yield builder.settle()
    count = announce("owed")
    yield builder.submit(count, name="owed", paid=Settle.TASK)
    yield builder.settle()
    yield builder.complete(count, signs=True)
    count = announce("vouchers")
    yield builder.submit(count, name="vouchers", paid=Settle.CHANNEL, owner="bob")
    yield builder.complete(count, signs=True)
    yield builder.see_channels()
    yield builder.accept_receipts()
    count = announce("leased")
    yield builder.submit(count, name="leased")
    yield _all(builder.claim(count))
    count = announce("cancelled")
    yield _cancelled(builder, count)
    yield builder.submit(announce("delayed"), name="delayed", not_before_s=LONG_S / 2)
    yield builder.submit(announce("funded"), name="funded", paid=Settle.TASK)
    yield builder.settle()
    yield builder.submit(announce("unmined"), name="unmined", paid=Settle.TASK)
    yield builder.settle(unmined=True)
    yield builder.submit(announce("unfunded"), name="unfunded", paid=Settle.TASK)
    yield builder.submit(announce("pending"), name="pending")
    yield _paused(builder, announce("paused"))


async def _all(steps: AsyncIterator[Any]) -> None:
    async for _ in steps:
        pass


async def _cancelled(builder: Store, count: int) -> None:
    job = await builder.submit(count, name="cancelled", owner="bob")
    await builder._ledger.call(Cancel(owner="bob", who="bob", job=job))


async def _paused(builder: Store, count: int) -> None:
    await builder.rules(await builder.submit(count, name="paused"))


def main() -> None:
    directory, tasks, *location = sys.argv[1:]
    os.fsync = lambda _file: None  # saves two syncs per block; an interrupted run is discarded
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(store(Path(directory).absolute(), int(tasks), location[0] if location else None))


if __name__ == "__main__":
    main()
