"""The asyncio ledger: its writer thread, readers, sweeps and archiver."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import uuid_utils
from structlog.testing import capture_logs

from harness.ledger import ALICE, CID, FAST, NOOP, World, new_task
from harness.patience import TEST_TIMEOUT_S
from rendezvous.apps.table import LEDGER_HOOKS
from rendezvous.ledger import admin
from rendezvous.ledger.cluster.clock import LedgerClock
from rendezvous.ledger.ledger import Ledger, open_ledger
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import (
    Cancel,
    DoneItem,
    LedgerEvent,
    ProcessPoll,
    SaveWorkerStatus,
    SeenWorker,
    SetHostPace,
    Submit,
    SubmitResult,
    Sweep,
)
from rendezvous.ledger.settings import LedgerSettings
from swarm.errors import ClosedError, LedgerUnavailable
from swarm.model import Status, Transition


class Clock:
    """A manual ledger clock."""

    def __init__(self) -> None:
        self.now = 1_000_000.0

    def __call__(self) -> float:
        return self.now


def submission(*tasks: Any, job: str | None = None) -> Submit:
    return Submit(owner="owner", job=job or str(uuid_utils.uuid7()), job_named=False, name=None, tasks=tasks)


def poll(worker: WorkerRef = ALICE, **changes: Any) -> ProcessPoll:
    return ProcessPoll(worker=worker, boot="boot-boot", facts=NOOP, partial=True, **changes)


@asynccontextmanager
async def opened(location: Path | str, **options: Any) -> AsyncIterator[Ledger]:
    async with (
        asyncio.timeout(TEST_TIMEOUT_S),
        open_ledger(str(location), options.pop("settings", FAST), hooks=LEDGER_HOOKS, **options) as ledger,
    ):
        yield ledger


async def next_event(ledger: Ledger, transition: Transition) -> LedgerEvent:
    """Wait for the next event with this transition."""
    future: asyncio.Future[LedgerEvent] = asyncio.get_running_loop().create_future()

    def on_events(events: Sequence[LedgerEvent]) -> None:
        for event in events:
            if event.move is transition and not future.done():
                future.set_result(event)

    unsubscribe = ledger.subscribe(on_events)
    try:
        return await future
    finally:
        unsubscribe()


async def test_two_hundred_concurrent_callers_get_results(database: str) -> None:
    received: list[LedgerEvent] = []
    async with opened(database) as ledger:
        ledger.subscribe(received.extend)

        async def run_task(worker: WorkerRef) -> None:
            await ledger.call(submission(new_task()))
            (grant,) = (await ledger.call(poll(worker, want=1))).granted
            done = DoneItem(task=grant.task.id, fence=grant.fence, cid=CID, size_bytes=1)
            (ended,) = (await ledger.call(poll(worker, done=(done,)))).ended
            assert ended.outcome is Status.COMPLETED

        await asyncio.gather(*(run_task(WorkerRef(f"0x{n:040d}", "instance")) for n in range(200)))
        assert (await ledger.read(lambda reader: reader.counts()))[Status.COMPLETED] == 200
    assert [event.id for event in received] == list(range(1, 601))


async def test_a_private_root_acknowledges_a_result_only_after_a_sync(tmp_path: Path) -> None:
    async with opened(tmp_path / "ledger.db") as ledger:
        ledger.sync_only_results()
        await ledger.call(submission(new_task(), new_task()))
        grants = (await ledger.call(poll(want=2))).granted
        first, second = (DoneItem(task=one.task.id, fence=one.fence, cid=CID, size_bytes=1) for one in grants)
        (ended,) = (await ledger.call(poll(done=(first,)))).ended
        assert ended.outcome is Status.COMPLETED

        (tmp_path / "ledger.db-wal").unlink()  # SQLite can still write to it, but nobody can open it for a sync

        assert isinstance(await ledger.call(submission(new_task())), SubmitResult)
        with pytest.raises(LedgerUnavailable):
            await ledger.call(poll(done=(second,)))


async def test_write_is_visible_on_return_and_after_reopening(database: str) -> None:
    async with opened(database) as ledger:
        result = await ledger.call(submission(new_task()))
        assert isinstance(result, SubmitResult)
        task = result.tasks[0][0]
        assert await ledger.read(lambda reader: reader.task(task)) is not None
        before = ledger.now()
    async with opened(database) as ledger:
        view = await ledger.read(lambda reader: reader.task(task))
        assert view is not None
        assert view.status == "pending"
        assert ledger.now() >= before


async def test_new_default_rate_applies_to_known_hosts_without_crawl_delay(database: str) -> None:
    clock = Clock()
    hosts = ["fast.example", "slowed.example"] * 8
    async with opened(database, settings=LedgerSettings(host_rate_per_s=0.01, host_burst=5.0), clock=clock) as ledger:
        await ledger.call(submission(*(new_task(host=host) for host in hosts)))
        await ledger.call(SetHostPace(host="slowed.example", rate_per_s=0.01, burst=1.0))
        assert len((await ledger.call(poll(ALICE, want=16))).granted) == 5 + 1
    clock.now += 1.0
    async with opened(
        database, settings=LedgerSettings(host_rate_per_s=1_000, host_burst=1_000.0), clock=clock
    ) as ledger:
        clock.now += 1.0
        assert len((await ledger.call(poll(ALICE, want=16))).granted) == 3
        clock.now += 100.0
        assert len((await ledger.call(poll(ALICE, want=16))).granted) == 1


async def test_listeners_run_before_callers_resume(database: str) -> None:
    async with opened(database) as ledger:
        received: list[str] = []
        unsubscribe = ledger.subscribe(lambda events: received.extend(event.task for event in events))
        result = await ledger.call(submission(new_task()))
        assert isinstance(result, SubmitResult)
        assert received == [result.tasks[0][0]]
        unsubscribe()
        await ledger.call(submission(new_task()))
        assert len(received) == 1


async def test_failing_listener_does_not_affect_callers(database: str) -> None:
    def broken(_events: Sequence[LedgerEvent]) -> None:
        raise ValueError("a defect")

    async with opened(database) as ledger:
        ledger.subscribe(broken)
        with capture_logs() as logs:
            assert isinstance(await ledger.call(submission(new_task())), SubmitResult)
    assert [line["event"] for line in logs if line["log_level"] == "error"] == ["ledger_listener_failed"]


async def test_cancelled_caller_does_not_affect_others(database: str) -> None:
    async with opened(database) as ledger:
        calls = [asyncio.create_task(ledger.call(submission(new_task()))) for _ in range(10)]
        await asyncio.sleep(0)
        calls[3].cancel()
        results = await asyncio.gather(*calls, return_exceptions=True)
        assert isinstance(results[3], asyncio.CancelledError)
        assert all(isinstance(result, SubmitResult) for n, result in enumerate(results) if n != 3)


async def test_sweeps_run_automatically(database: str) -> None:
    async with opened(database) as ledger:
        woken = asyncio.create_task(next_event(ledger, Transition.WAKE))
        await asyncio.sleep(0)
        await ledger.call(submission(new_task(not_before_s=0.05)))
        assert (await woken).to is Status.PENDING


async def test_clock_jump_does_not_expire_leases(database: str) -> None:
    """A one-hour jump looks like a stall, so leases are extended before the sweep."""
    clock = Clock()
    async with opened(database, clock=clock) as ledger:
        await ledger.call(submission(new_task(), new_task(not_before_s=100.0)))
        (grant,) = (await ledger.call(poll(want=1))).granted
        with capture_logs() as logs:
            woken = asyncio.create_task(next_event(ledger, Transition.WAKE))
            await asyncio.sleep(0)
            clock.now += 3600.0
            await woken  # the sweep that woke it didn't reap the lease
        assert [line["event"] for line in logs] == ["leases_rearmed"]
        done = DoneItem(task=grant.task.id, fence=grant.fence, cid=CID, size_bytes=1)
        assert (await ledger.call(poll(done=(done,)))).ended[0].outcome is Status.COMPLETED


async def test_leases_do_not_expire_while_root_is_cut_off(database: str) -> None:
    clock = Clock()
    async with opened(database, clock=clock) as ledger:
        ledger.is_cut_off = lambda: True
        await ledger.call(submission(new_task()))
        (grant,) = (await ledger.call(poll(want=1))).granted
        while clock.now < 1_000_000.0 + 2 * grant.lease_s:
            clock.now += 1.0  # too short to count as a stall
            await ledger.call(Sweep(reaps=not ledger.is_cut_off()))
        done = DoneItem(task=grant.task.id, fence=grant.fence, cid=CID, size_bytes=1)
        assert (await ledger.call(poll(done=(done,)))).ended[0].outcome is Status.COMPLETED


async def test_leases_survive_long_root_downtime(database: str) -> None:
    clock = Clock()
    async with opened(database, clock=clock) as ledger:
        await ledger.call(submission(new_task(), new_task(not_before_s=100.0)))
        (grant,) = (await ledger.call(poll(want=1))).granted
    clock.now += 3600.0
    async with opened(database, clock=clock) as ledger:
        done = DoneItem(task=grant.task.id, fence=grant.fence, cid=CID, size_bytes=1)
        while (await ledger.read(lambda reader: reader.counts()))[Status.WAITING]:
            await ledger.call(poll())  # wait for the first sweep
        assert (await ledger.call(poll(done=(done,)))).ended[0].outcome is Status.COMPLETED


async def test_writer_recovers_from_locked_database(tmp_path: Path) -> None:
    path = tmp_path / "ledger.sqlite"
    async with opened(path, busy_timeout_ms=10) as ledger:
        other = sqlite3.connect(path, isolation_level=None)
        other.execute("BEGIN IMMEDIATE")
        with capture_logs(), pytest.raises(LedgerUnavailable, match="locked"):
            await ledger.call(submission(new_task()))
        assert await ledger.read(lambda reader: reader.last_event_id()) == 0  # readers are not blocked
        other.execute("ROLLBACK")
        other.close()
        assert isinstance(await ledger.call(submission(new_task())), SubmitResult)


async def test_a_whole_job_is_cancelled_in_batches(database: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async with opened(database) as ledger:
        job = str(uuid_utils.uuid7())
        for _ in range(3):
            await ledger.call(submission(*(new_task() for _ in range(admin.BATCH // 2)), job=job))
        ended = await ledger.call(Cancel(owner="owner", who="owner", job=job))
        assert len({item.task for item in ended}) == len(ended) == 3 * admin.BATCH // 2
        view = await ledger.read(lambda reader: reader.job(job))
        assert view is not None
        assert view.done


async def test_closed_ledger_raises_closed_error(database: str) -> None:
    async with opened(database) as ledger:
        pass
    with pytest.raises(ClosedError):
        await ledger.call(submission(new_task()))
    with pytest.raises(ClosedError):
        await ledger.read(lambda reader: reader.counts())


async def test_open_error_names_the_location(tmp_path: Path) -> None:
    with pytest.raises(LedgerUnavailable, match="nowhere"):
        async with opened(tmp_path / "nowhere" / "ledger.sqlite"):
            pass


async def test_finished_tasks_are_archived_after_thirty_days(database: str) -> None:
    clock = Clock()
    async with opened(database, clock=clock) as ledger:
        old = await ledger.call(submission(new_task(meta={"row": 1}), new_task(dedupe_ttl_s=1e7)))
        for grant in (await ledger.call(poll(want=2))).granted:
            done = DoneItem(task=grant.task.id, fence=grant.fence, cid=CID, size_bytes=1, manifest=b"the manifest")
            await ledger.call(poll(done=(done,)))
    assert isinstance(old, SubmitResult)
    clock.now += 31 * 86_400.0
    tasks = [task for task, _ in old.tasks]
    async with opened(database, clock=clock) as ledger:
        new = await ledger.call(submission(new_task()))
        assert isinstance(new, SubmitResult)
        # The second task is not archived, because its dedupe key has not expired.
        while await ledger.read(lambda reader: reader.existing(tasks)) != {tasks[1]}:
            pass
        view = await ledger.read(lambda reader: reader.task(tasks[0]))
        history = await ledger.read(lambda reader: reader.history(tasks[0]))
        last = await ledger.read(lambda reader: reader.last_event_id())
    assert view is not None
    assert (view.status, view.meta) == ("completed", {"row": 1})
    assert [event.move for event in history] == ["submitted", "granted", "completed"]
    assert last == 7  # event IDs are never reused


def test_clock_is_monotonic_and_respects_not_before() -> None:
    clock = LedgerClock(not_before=9e9)
    first = clock()
    assert first >= 9e9
    assert clock() >= first


def test_clock_follows_other_roots_only_forwards() -> None:
    steady_s = 100.0
    clock = LedgerClock(wall=5_000.0, steady_s=lambda: steady_s)
    clock.follow(8_600.0)
    assert clock() == 8_600.0
    clock.follow(8_000.0)
    steady_s += 1.0
    assert clock() == 8_601.0


def test_last_timestamp_includes_worker_polls(database: str) -> None:
    world = World(database)
    assert world.reader.last_timestamp() == 0.0
    world.submit_one()
    assert world.reader.last_timestamp() == world.now
    ref, later = WorkerRef("0x" + "e" * 40, "instance"), world.now + 500.0
    seen = SeenWorker(worker=ref, payout=ref.address, peer_id=None, boot="boot", hello="", stats="", at=later)
    world.apply(SaveWorkerStatus(seen=(seen,)))
    assert world.reader.last_timestamp() == later
    world.close()
