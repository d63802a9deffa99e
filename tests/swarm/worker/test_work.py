"""End-to-end tests of a worker against an in-memory root."""

from __future__ import annotations

import itertools
import math
import random
import threading
import urllib.request
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import attrs
import msgspec
import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock

from harness.free_port import free_port
from harness.memory_api import MemoryApi, MemoryDestination, MemoryIpfs
from harness.patience import TEST_TIMEOUT_S
from swarm import __version__
from swarm.apps.crawler.parsing.parser import open_parser
from swarm.apps.crawler.worker.application import Crawler, Web
from swarm.apps.crawler.worker.network_check import NetworkCheck
from swarm.apps.crawler.worker.site_check import CHECK_EVERY
from swarm.apps.functions.worker.application import Functions
from swarm.content.manifest import UrlOutcome
from swarm.errors import ApiError, IpfsUnreachable
from swarm.executors.base import Capture, Execution, TaskDeferred, TaskFailed, Tools
from swarm.executors.registry import load_executors
from swarm.ipfs.blocks import BlockStore
from swarm.ipfs.bundle import read_bundle
from swarm.ipfs.frames import decompress
from swarm.model import RefusalCode, Status
from swarm.protocol.identity import Identity
from swarm.system.net.bind import Bind
from swarm.system.platform.processes import boottime
from swarm.wire import ErrorBody, TaskBody
from swarm.worker.api.client import ApiClient
from swarm.worker.leasing.control import DEFERRED_WAIT_S, MAX_LINGER_S
from swarm.worker.outbox.journal import Journal, open_journal
from swarm.worker.outbox.records import JournalRecord
from swarm.worker.outbox.upload import BATCH_BYTES, MAX_CONCURRENT_UPLOADS
from swarm.worker.resources import Resources
from swarm.worker.run import work
from swarm.worker.settings import DEFAULT_GRACE_S, WorkerSettings
from tests.swarm.worker.test_full_disk import full_disk

ALICE = Identity(
    directory=Path("/nonexistent"),
    address="0x71C7656EC7ab88b098defB751B7401B5f6d8976F",
    eth_key=b"\1" * 32,
    peer_seed=b"\2" * 32,
    peer_id="12D3KooWGRUacmEmsDhdzQQ4RKPBoJSvLAjFVXUQzjKs1YeXKp3a",
    instance="0123456789abcdef",
)


class ScriptedExecutor:
    """An executor whose runs block until the test sets ``cue``."""

    version = "1"

    def __init__(self) -> None:
        self.running: list[str] = []
        self.max_concurrent = 0
        self.runs: list[str] = []
        self.cancelled: list[str] = []
        self.cue = trio.Event()
        self.changed = trio.Event()
        self.act: Callable[[TaskBody, Tools], Any] | None = None

    async def run(self, task: TaskBody, tools: Tools) -> Execution:
        self.runs.append(task.id)
        self.running.append(task.id)
        self.max_concurrent = max(self.max_concurrent, len(self.running))
        self._notify()
        try:
            await self.cue.wait()
            if self.act is not None:
                await self.act(task, tools)
        except trio.Cancelled:
            self.cancelled.append(task.id)
            self._notify()
            raise
        finally:
            self.running.remove(task.id)
        return Execution(outcomes=(UrlOutcome(url=task.urls[0]),))

    def _notify(self) -> None:
        self.changed.set()
        self.changed = trio.Event()

    async def until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            await self.changed.wait()


@attrs.define
class RunningWorker:
    """A handle to a running worker and its fakes."""

    api: MemoryApi
    ipfs: MemoryIpfs
    executor: ScriptedExecutor
    stop: trio.MemorySendChannel[None]
    exited: trio.Event
    output: list[str]


Start = Callable[..., Any]


@asynccontextmanager
async def running_worker(
    path: Path,
    api: MemoryApi,
    ipfs: MemoryIpfs,
    *,
    executor: ScriptedExecutor | None = None,
    clock: Callable[[], float] = trio.current_time,
    fetched: Callable[[str], None] = lambda _: None,
    send_bundle: Callable[..., Any] | None = None,
    reserve_space: Callable[[str, int], Any] | None = None,
    is_online: Callable[[], bool] = lambda: True,
    **settings: Any,
) -> AsyncIterator[RunningWorker]:
    """Run a worker for the duration of the context, and then cancel it without a graceful shutdown."""
    executor = executor or ScriptedExecutor()
    stop, stops = trio.open_memory_channel[None](8)
    exited = trio.Event()
    output: list[str] = []

    async def fetch(url: str, **_: object) -> Capture:
        fetched(url)
        raise TaskFailed("connect", url)

    async def list_sitemaps(url: str, **_: object) -> tuple[str, ...]:
        return ()

    async def probe(host: str, port: int) -> bool:
        return is_online()

    if reserve_space is not None:
        api.reserve_space = reserve_space

    async def run() -> None:
        async with open_journal(path / "journal.db", clock=lambda: 0.0) as journal, open_parser() as parser:
            crawler = Crawler()
            fetcher = SimpleNamespace(get=fetch, sitemaps=list_sitemaps)
            crawler.web = Web(fetcher=fetcher, parser=parser, network=NetworkCheck(probe))
            executors = load_executors({"scripted": executor}, plugins=())
            executors.add_built_in(crawler.executors)
            resources = Resources(
                identity=ALICE,
                connection=api,
                journal=journal,
                blocks=BlockStore(path / "blocks", max_bytes=settings.get("max_disk_bytes", 10**9)),
                executors=executors,
                applications=[crawler, Functions()],
                destination=MemoryDestination(ipfs, send_bundle) if send_bundle else MemoryDestination(ipfs),
                rng=random.Random(1),
            )
            worker_settings = WorkerSettings(**({"p2p": False, "slots": 3} | settings))
            await work(worker_settings, resources, stops=stops, say=output.append, clock=clock)
        exited.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run)
        # With a mock clock, rely on pytest's real-time timeout.
        jumps = isinstance(trio.lowlevel.current_clock(), MockClock)
        with trio.fail_after(math.inf if jumps else TEST_TIMEOUT_S):
            yield RunningWorker(api=api, ipfs=ipfs, executor=executor, stop=stop, exited=exited, output=output)
        nursery.cancel_scope.cancel()


#: The idle time after which the mock clock jumps to the next deadline.
QUIET_S = 0.005


@pytest.fixture
def ipfs() -> MemoryIpfs:
    return MemoryIpfs()


@pytest.fixture
def api(ipfs: MemoryIpfs) -> MemoryApi:
    return MemoryApi(clock=trio.current_time, ipfs=ipfs)


@pytest.fixture
def jumping_clock(monkeypatch: pytest.MonkeyPatch) -> MockClock:
    """Return an autojump clock that stands still while any worker thread is running."""
    clock = MockClock(autojump_threshold=QUIET_S)
    run_sync = trio.to_thread.run_sync
    threads = 0

    async def run_with_clock_stopped(*args: Any, **kwargs: Any) -> Any:
        nonlocal threads
        threads += 1
        clock.autojump_threshold = math.inf
        try:
            return await run_sync(*args, **kwargs)
        finally:
            threads -= 1
            clock.autojump_threshold = math.inf if threads else QUIET_S

    monkeypatch.setattr(trio.to_thread, "run_sync", run_with_clock_stopped)
    return clock


async def test_task_is_executed_and_reported(tmp_path: Path, api: MemoryApi, ipfs: MemoryIpfs) -> None:
    async with running_worker(tmp_path, api, ipfs):
        task = await api.until_status(api.submit(), Status.COMPLETED)

    assert task.result is not None
    assert (task.result.task, task.result.worker) == (task.body.id, ALICE.address)
    assert task.result.versions == {"swarm": __version__, "noop": "1"}


async def test_result_is_reported_from_memory_while_the_disk_is_full(
    tmp_path: Path, api: MemoryApi, ipfs: MemoryIpfs
) -> None:
    async with running_worker(tmp_path, api, ipfs):
        await api.until_status(api.submit(), Status.COMPLETED)
        with capture_logs() as entries, full_disk():
            await api.until_status(api.submit(), Status.COMPLETED)
        assert [entry["code"] for entry in entries if entry["event"] == "worker_stalled"] == ["disk_full"]
        await api.until_status(api.submit(), Status.COMPLETED)


@pytest.mark.parametrize("size", [100_000, 2_000_000])
async def test_result_keeps_its_lease_until_the_root_has_room(
    tmp_path: Path, api: MemoryApi, ipfs: MemoryIpfs, size: int
) -> None:
    refused, has_room = trio.Event(), trio.Event()

    async def reserve(_task: str, _size_bytes: int) -> bool:
        refused.set()
        return has_room.is_set()

    async def send(bundle: bytes, *, via_session: bool) -> bool:
        if not has_room.is_set():
            raise IpfsUnreachable("root", "full") from ApiError(RefusalCode.STORE_FULL, "full")
        ipfs.put_blocks((cid, decompress(frame)) for cid, frame in read_bundle(bundle))
        return True

    async with running_worker(tmp_path, api, ipfs, send_bundle=send, reserve_space=reserve):
        task = api.submit(spec={"size": size})
        await refused.wait()
        fence = (await api.until_status(task, Status.ACTIVE)).fence
        await api.until_status(api.submit(), Status.COMPLETED)
        has_room.set()
        assert (await api.until_status(task, Status.COMPLETED)).fence == fence


@pytest.mark.slow
async def test_a_batch_that_waits_for_a_reservation_blocks_no_other_job(
    tmp_path: Path, api: MemoryApi, ipfs: MemoryIpfs, monkeypatch: pytest.MonkeyPatch
) -> None:
    has_asked, has_room = trio.Event(), trio.Event()

    def record_call(**fields):
        return JournalRecord(**fields | {"job": fields["task"]})  # only the results of calls have a job

    async def reserve(_task: str, _size_bytes: int) -> bool:
        has_asked.set()
        await has_room.wait()
        return True

    monkeypatch.setattr("swarm.worker.outbox.intake.JournalRecord", record_call)
    async with running_worker(tmp_path, api, ipfs, reserve_space=reserve):
        task = api.submit(spec={"size": 300_000})
        await has_asked.wait()
        await api.until_status(api.submit(spec={"size": 100_000}), Status.COMPLETED)
        has_room.set()
        await api.until_status(task, Status.COMPLETED)


async def test_other_reservations_delay_an_upload_for_a_minute(autojump_clock: MockClock) -> None:
    async def refuse(*_):
        raise ApiError(RefusalCode.RATE_LIMITED, "ask again")

    with trio.fail_after(61):
        assert await ApiClient.reserve_space(SimpleNamespace(send=refuse, _spare_bytes=0), "task", 1)


async def test_completed_task_appears_in_metrics(tmp_path: Path, api: MemoryApi, ipfs: MemoryIpfs) -> None:
    bind = Bind(host="127.0.0.1", port=free_port())
    async with running_worker(tmp_path, api, ipfs, clock=boottime, metrics_bind=bind):
        await api.until_status(api.submit(), Status.COMPLETED)
        response = await trio.to_thread.run_sync(urllib.request.urlopen, f"{bind.url(tls=False)}/metrics")
        with response:
            assert b"\nswarm_worker_tasks_done_total 1.0\n" in response.read()


@pytest.mark.parametrize("keep_results", [True, False])
async def test_results_of_any_size_are_sent_compressed_and_kept_only_on_request(
    tmp_path: Path, api: MemoryApi, ipfs: MemoryIpfs, *, keep_results: bool
) -> None:
    async def send(bundle: bytes, *, via_session: bool) -> bool:
        ipfs.put_blocks((cid, decompress(frame)) for cid, frame in read_bundle(bundle))
        return True

    uncompressed = MemoryIpfs()
    async with running_worker(tmp_path, api, uncompressed, send_bundle=send, keep_results=keep_results) as alice:
        for task in [api.submit(spec={"size": size}) for size in (1, 500_000, 1024 * 1024, 3_000_000)]:
            await api.until_status(task, Status.COMPLETED)
        await alice.stop.send(None)
        await alice.exited.wait()

    assert not uncompressed.blocks
    manifests = {done.cid for poll in api.polls for done in poll.done}
    kept = set(BlockStore(tmp_path / "blocks", max_bytes=None).cids())
    assert kept == ({*ipfs.blocks, *manifests} if keep_results else set())
    assert (tmp_path / "journal.db").stat().st_size < 64 * 1024


async def test_upload_batching_does_not_leave_slots_idle(
    tmp_path: Path, api: MemoryApi, ipfs: MemoryIpfs, jumping_clock: MockClock
) -> None:
    async with running_worker(tmp_path, api, ipfs, slots=2):
        tasks = [api.submit(spec={"size": 1_000}) for _ in range(40)]
        started_at = trio.current_time()
        for task in tasks:
            await api.until_status(task, Status.COMPLETED)
        assert trio.current_time() - started_at < MAX_LINGER_S


@pytest.mark.slow
@pytest.mark.parametrize(("upload_s", "expected"), [(1, MAX_CONCURRENT_UPLOADS), (5, 1)])
async def test_full_batches_overlap_only_on_a_fast_link(tmp_path, api, ipfs, jumping_clock, *, upload_s, expected):
    changes = []

    async def send(bundle, *, via_session):
        blocks = [(cid, decompress(frame)) for cid, frame in read_bundle(bundle)]
        is_full = sum(len(data) for _, data in blocks) >= BATCH_BYTES
        changes.append(int(is_full))
        await trio.sleep(upload_s)
        changes.append(-is_full)
        ipfs.put_blocks(blocks)
        return True

    sizes = range(900_000, 900_032)
    tasks = [api.submit(spec={"size": size}) for size in sizes]
    async with running_worker(tmp_path, api, ipfs, send_bundle=send, slots=len(tasks)):
        results = [(await api.until_status(task, Status.COMPLETED)).result for task in tasks]

    assert max(itertools.accumulate(changes)) == expected
    assert [len(ipfs.blocks[ref.cid]) for result in results for ref in result.content_refs()] == list(sizes)


async def test_content_is_uploaded_before_report(tmp_path: Path, api: MemoryApi, ipfs: MemoryIpfs) -> None:
    async with running_worker(tmp_path, api, ipfs):
        task = await api.until_status(api.submit(spec={"size": 3_000_000}), Status.COMPLETED)

    assert task.result is not None
    (ref,) = task.result.content_refs()
    assert ref.size_bytes == 3_000_000
    assert ref.cid in ipfs.blocks


async def test_concurrency_is_limited_to_slots(tmp_path: Path, api: MemoryApi, ipfs: MemoryIpfs) -> None:
    async with running_worker(tmp_path, api, ipfs) as alice:
        tasks = [api.submit("scripted") for _ in range(30)]
        await alice.executor.until(lambda: len(alice.executor.running) == 3)
        await trio.testing.wait_all_tasks_blocked(0.05)
        assert len(alice.executor.running) == 3

        alice.executor.cue.set()
        for task in tasks:
            await api.until_status(task, Status.COMPLETED)

    assert alice.executor.max_concurrent == 3  # even with prefetching
    assert all(poll.want + len(poll.offers) <= poll.free for poll in api.polls)
    assert all(row.completions == 1 for row in api.tasks.values())


async def test_simultaneous_results_share_one_poll(tmp_path: Path, api: MemoryApi, ipfs: MemoryIpfs) -> None:
    async with running_worker(tmp_path, api, ipfs, slots=8) as alice:
        tasks = [api.submit("scripted") for _ in range(8)]
        await alice.executor.until(lambda: len(alice.executor.running) == 8)
        await trio.testing.wait_all_tasks_blocked()  # let the worker process all wake-ups
        alice.executor.cue.set()
        for task in tasks:
            await api.until_status(task, Status.COMPLETED)

    assert [len(poll.done) for poll in api.polls if poll.done] == [8]


async def test_a_failure_is_reported_with_its_reason(tmp_path: Path, api: MemoryApi, ipfs: MemoryIpfs) -> None:
    async with running_worker(tmp_path, api, ipfs):
        task = await api.until_status(api.submit(spec={"fail": "http_4xx"}), Status.FAILED)
    assert task.reason == "http_4xx"


async def test_executor_exception_fails_only_its_task(tmp_path: Path, api: MemoryApi, ipfs: MemoryIpfs) -> None:
    async def act(task: TaskBody, tools: Tools) -> None:
        raise ZeroDivisionError("lone \ud800 surrogate")

    async with running_worker(tmp_path, api, ipfs) as alice:
        alice.executor.act = act
        alice.executor.cue.set()
        broken = await api.until_status(api.submit("scripted"), Status.WAITING)
        await api.until_status(api.submit(), Status.COMPLETED)
    assert broken.reason == "executor_error"


async def test_lost_lease_cancels_execution(tmp_path: Path, jumping_clock: MockClock, ipfs: MemoryIpfs) -> None:
    api = MemoryApi(clock=trio.current_time, ipfs=ipfs, lease_s=15.0)
    async with running_worker(tmp_path, api, ipfs) as alice:
        lost, other = api.submit("scripted"), api.submit("scripted")
        await alice.executor.until(lambda: len(alice.executor.running) == 2)
        api.revoke(lost)
        await alice.executor.until(lambda: alice.executor.cancelled == [lost])
        alice.executor.cue.set()
        await api.until_status(other, Status.COMPLETED)

    assert api.tasks[lost].completions == 0


async def test_cancelled_task_is_stopped(tmp_path: Path, api: MemoryApi, ipfs: MemoryIpfs) -> None:
    async with running_worker(tmp_path, api, ipfs) as alice:
        task = api.submit("scripted")
        await alice.executor.until(lambda: alice.executor.running == [task])
        api.cancel(task)
        await alice.executor.until(lambda: alice.executor.cancelled == [task])
        await api.until_status(api.submit(), Status.COMPLETED)


async def test_leases_are_renewed_while_a_task_runs(tmp_path: Path, jumping_clock: MockClock, ipfs: MemoryIpfs) -> None:
    api = MemoryApi(clock=trio.current_time, ipfs=ipfs, lease_s=15.0)
    async with running_worker(tmp_path, api, ipfs) as alice:
        task = api.submit("scripted", max_run_s=1000.0)
        await alice.executor.until(lambda: len(alice.executor.running) == 1)
        await trio.sleep(100)  # mock time
        alice.executor.cue.set()
        await api.until_status(task, Status.COMPLETED)
        assert alice.executor.runs == [task]


async def test_execution_stops_when_lease_expires_during_outage(
    tmp_path: Path, jumping_clock: MockClock, ipfs: MemoryIpfs
) -> None:
    api = MemoryApi(clock=trio.current_time, ipfs=ipfs, lease_s=15.0)
    async with running_worker(tmp_path, api, ipfs) as alice:
        task = api.submit("scripted", max_run_s=1000.0)
        await alice.executor.until(lambda: len(alice.executor.running) == 1)
        outage_at = trio.current_time()
        api.down = True
        await alice.executor.until(lambda: alice.executor.cancelled == [task])
        assert trio.current_time() - outage_at <= 16.0

        api.down = False
        alice.executor.cue.set()
        await api.until_status(task, Status.COMPLETED)
    assert api.tasks[task].completions == 1


async def test_no_request_is_sent_if_lease_expired_during_suspend(tmp_path: Path, ipfs: MemoryIpfs) -> None:
    api = MemoryApi(clock=trio.current_time, ipfs=ipfs, lease_s=15.0)
    slept_s = 0.0
    requested: list[str] = []
    executor = ScriptedExecutor()
    executor.act = lambda task, tools: tools.fetch(task.urls[0])

    def boottime() -> float:
        return trio.current_time() + slept_s

    async with running_worker(tmp_path, api, ipfs, executor=executor, clock=boottime, fetched=requested.append):
        task = api.submit("scripted")
        await executor.until(lambda: executor.running == [task])
        api.down = True  # prevents a new lease, which would allow the request
        slept_s = 20.0
        executor.cue.set()  # the execution resumes before the periodic expiry check
        await executor.until(lambda: executor.cancelled == [task])
        assert not requested
        api.down = False


async def test_result_of_expired_lease_is_reused_for_new_grant(
    tmp_path: Path, jumping_clock: MockClock, ipfs: MemoryIpfs
) -> None:
    api = MemoryApi(clock=trio.current_time, ipfs=ipfs, lease_s=15.0)
    async with running_worker(tmp_path, api, ipfs) as alice:
        task = api.submit("scripted")
        await alice.executor.until(lambda: len(alice.executor.running) == 1)
        api.down = True
        alice.executor.cue.set()
        await trio.sleep(60)
        api.down = False
        await api.until_status(task, Status.COMPLETED)

        assert alice.executor.runs == [task]


async def test_poll_is_resent_after_lost_response(tmp_path: Path, api: MemoryApi, ipfs: MemoryIpfs) -> None:
    async with running_worker(tmp_path, api, ipfs):
        await api.until_status(api.submit(), Status.COMPLETED)
        api.lose_answers = 2
        await api.until_status(api.submit(), Status.COMPLETED)
        await api.until_status(api.submit(), Status.COMPLETED)

    sent = [(poll.n, poll) for poll in api.polls]
    assert len(sent) > len(dict(sent))  # some were repeated
    assert all(poll == dict(sent)[n] for n, poll in sent)  # with the same content
    assert all(row.completions == 1 for row in api.tasks.values())


async def test_killed_worker_reports_results_with_old_fence_after_restart(
    tmp_path: Path, api: MemoryApi, ipfs: MemoryIpfs
) -> None:
    async with running_worker(tmp_path, api, ipfs) as alice:
        task = api.submit("scripted")
        await alice.executor.until(lambda: len(alice.executor.running) == 1)
        await trio.testing.wait_all_tasks_blocked()  # no poll is in flight, so the next one has the result
        api.down = True
        alice.executor.cue.set()
        await api.until(lambda: any(poll.done for poll in api.failed_polls))
    undelivered = next(poll.done for poll in api.failed_polls if poll.done)
    fence = api.tasks[task].fence
    api.down = False

    async with running_worker(tmp_path, api, ipfs) as alice:
        await api.until_status(task, Status.COMPLETED)
        assert alice.executor.runs == []
    assert api.tasks[task].fence == fence
    assert [poll.done for poll in api.polls if poll.done] == [undelivered]  # no fields that older roots reject


async def test_results_do_not_leak_to_another_swarm(tmp_path: Path, api: MemoryApi, ipfs: MemoryIpfs) -> None:
    async with running_worker(tmp_path, api, ipfs) as alice:
        for _ in range(2):
            await api.until_status(api.submit(spec={"size": 100}), Status.COMPLETED)
        api.submit("scripted")
        await alice.executor.until(lambda: len(alice.executor.running) == 1)
        await trio.testing.wait_all_tasks_blocked()  # no poll is in flight, so the next one has the result
        api.down = True
        alice.executor.cue.set()
        await api.until(lambda: any(poll.done for poll in api.failed_polls))
    other_ipfs = MemoryIpfs()
    other = MemoryApi(clock=trio.current_time, ipfs=other_ipfs)
    other.key_id = "other"
    swarm = msgspec.structs.replace(other.settings.swarm, term=1)  # a later term would trigger resubmission
    other.settings = msgspec.structs.replace(other.settings, swarm=swarm)

    for _ in range(2):  # by the second start, the journal belongs to the new swarm
        async with running_worker(tmp_path, other, other_ipfs):
            await other.until_status(other.submit(), Status.COMPLETED)
    assert other_ipfs.blocks == {}
    assert {done.task for poll in other.polls for done in poll.done} == set(other.tasks)


async def test_tasks_of_killed_worker_are_retried_without_failure(
    tmp_path: Path, api: MemoryApi, ipfs: MemoryIpfs
) -> None:
    async with running_worker(tmp_path, api, ipfs) as alice:
        task = api.submit("scripted")
        await alice.executor.until(lambda: len(alice.executor.running) == 1)
    executor = ScriptedExecutor()
    executor.cue.set()

    async with running_worker(tmp_path, api, ipfs, executor=executor):
        await api.until_status(task, Status.COMPLETED)
    assert api.tasks[task].failures == 0


async def test_ipfs_outage_pauses_claims_and_loses_no_results(
    tmp_path: Path, jumping_clock: MockClock, api: MemoryApi, ipfs: MemoryIpfs
) -> None:
    ipfs.down = True
    async with running_worker(tmp_path, api, ipfs):
        tasks = [api.submit(spec={"size": 100}) for _ in range(3)]
        await api.until(lambda: any(poll.free == 0 for poll in api.polls))
        later = api.submit()
        await trio.sleep(20)  # mock time
        assert api.polls[-1].free == 0
        assert api.tasks[later].status is Status.PENDING

        ipfs.down = False
        for task in (*tasks, later):
            await api.until_status(task, Status.COMPLETED)
    assert all(row.completions == 1 for row in api.tasks.values())


async def test_hanging_upload_restarts_after_reconnect(tmp_path: Path) -> None:
    hangs, ends = threading.Event(), threading.Event()

    class HangingIpfs(MemoryIpfs):
        def put_blocks(self, blocks: Any) -> None:
            if hangs.is_set():
                super().put_blocks(blocks)
            else:
                hangs.set()
                ends.wait(TEST_TIMEOUT_S)

    ipfs = HangingIpfs()
    api = MemoryApi(clock=trio.current_time, ipfs=ipfs)
    try:
        async with running_worker(tmp_path, api, ipfs):
            task = api.submit(spec={"size": 100})
            await trio.to_thread.run_sync(hangs.wait, TEST_TIMEOUT_S)
            api.sessions += 1
            api.submit()  # wakes the poll loop
            await api.until_status(task, Status.COMPLETED)
    finally:
        ends.set()


async def test_pending_uploads_resume_after_restart(tmp_path: Path, api: MemoryApi, ipfs: MemoryIpfs) -> None:
    ipfs.down = True
    async with running_worker(tmp_path, api, ipfs):
        task = api.submit(spec={"size": 100})
        await api.until(lambda: api.tasks[task].status is Status.ACTIVE)
        await trio.testing.wait_all_tasks_blocked(0.2)
    ipfs.down = False

    async with running_worker(tmp_path, api, ipfs):
        await api.until_status(task, Status.COMPLETED)
    assert api.tasks[task].completions == 1


async def test_blocks_that_the_root_cannot_read_are_uploaded_again(
    tmp_path: Path, jumping_clock: MockClock, api: MemoryApi, ipfs: MemoryIpfs
) -> None:
    class LossyIpfs(MemoryIpfs):
        def put_blocks(self, blocks: Any) -> None:
            super().put_blocks(blocks)
            if not dropped:
                dropped.extend(ipfs.blocks)
                ipfs.blocks.clear()

    dropped: list[str] = []
    uploader = LossyIpfs()
    uploader.blocks = ipfs.blocks
    async with running_worker(tmp_path, api, uploader):
        await api.until_status(api.submit(spec={"size": 100}), Status.COMPLETED)
    assert dropped


async def test_lost_result_releases_task_and_frees_slot(
    tmp_path: Path, jumping_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    class LossyIpfs(MemoryIpfs):
        def put_blocks(self, blocks: Any) -> None:
            if lost:
                super().put_blocks(blocks)
            else:
                lost.append(True)  # reports success without storing anything

    def lose(self: Journal, task: str, fence: int) -> JournalRecord | None:
        monkeypatch.undo()
        self.delete(task, fence)
        return None

    lost: list[bool] = []
    uploader = LossyIpfs()
    api = MemoryApi(clock=trio.current_time, ipfs=uploader)
    monkeypatch.setattr(Journal, "get", lose)
    with trio.fail_after(300):
        async with running_worker(tmp_path, api, uploader, slots=1):
            task = api.submit(spec={"size": 100})
            await api.until_status(task, Status.COMPLETED)
    assert api.tasks[task].completions == 1


async def test_deferred_task_is_released_with_backoff_and_no_failure(
    tmp_path: Path, jumping_clock: MockClock, api: MemoryApi, ipfs: MemoryIpfs
) -> None:
    async def act(task: TaskBody, tools: Tools) -> None:
        if len(alice.executor.runs) < 4:
            raise TaskDeferred("robots.txt can't be read", retry_after_s=30.0)

    async with running_worker(tmp_path, api, ipfs) as alice:
        alice.executor.act = act
        alice.executor.cue.set()
        started_at = trio.current_time()
        task = await api.until_status(api.submit("scripted"), Status.COMPLETED)
        elapsed_s = trio.current_time() - started_at

    assert task.failures == 0
    assert elapsed_s > 3.0  # no busy loop


async def test_paused_site_does_not_delay_other_sites(
    tmp_path: Path, jumping_clock: MockClock, api: MemoryApi, ipfs: MemoryIpfs
) -> None:
    async def act(task: TaskBody, tools: Tools) -> None:
        if "//broken.test/" in task.urls[0]:
            api.revoke(task.id)  # the root pauses a site whose robots.txt is unavailable
            raise TaskDeferred("robots.txt of http://broken.test can't be read", retry_after_s=60.0, site_held=True)

    async with running_worker(tmp_path, api, ipfs, slots=1) as alice:
        alice.executor.act = act
        alice.executor.cue.set()
        await api.until_status(api.submit("scripted"), Status.COMPLETED)  # warm up
        started_at = trio.current_time()
        names = [name for number in range(9) for name in ("broken", f"good{number}")]
        tasks = {api.submit("scripted", url=f"http://{name}.test/"): name for name in names}
        for task, name in tasks.items():
            if name != "broken":
                await api.until_status(task, Status.COMPLETED)
        elapsed_s = trio.current_time() - started_at

    assert elapsed_s < DEFERRED_WAIT_S
    assert all(api.tasks[task].failures == 0 for task in tasks)


async def fail_by_host(task: TaskBody, tools: Tools) -> None:
    try:
        await tools.fetch(task.urls[0])
    except TaskFailed as exc:
        raise TaskFailed("connect" if "dead" in task.urls[0] else "http_4xx") from exc


@pytest.mark.parametrize("first", ["live", "dead"])
async def test_dead_hosts_do_not_stop_the_worker(
    tmp_path: Path, jumping_clock: MockClock, api: MemoryApi, ipfs: MemoryIpfs, first: str
) -> None:
    async with running_worker(tmp_path, api, ipfs) as alice:
        alice.executor.act = fail_by_host
        alice.executor.cue.set()
        for name in (first, *(f"dead{number}" for number in range(8))):
            api.submit("scripted", url=f"http://{name}.test/")
        await api.until(lambda: all(row.failures for row in api.tasks.values()))

    assert not any(poll.released for poll in api.polls)


@pytest.mark.parametrize(("home_page", "last_reason"), [("blocked", "blocked"), ("http_4xx", "forbidden")])
async def test_forbidden_pages_are_a_block_only_if_the_home_page_is_refused(
    tmp_path: Path, jumping_clock: MockClock, api: MemoryApi, ipfs: MemoryIpfs, *, home_page: str, last_reason: str
) -> None:
    def refuse(url: str) -> None:
        raise TaskFailed(home_page if url == "http://site.test/" else "forbidden", url)

    async with running_worker(tmp_path, api, ipfs, fetched=refuse, slots=1) as alice:
        alice.executor.act = lambda task, tools: tools.fetch(task.urls[0])
        alice.executor.cue.set()
        for number in range(CHECK_EVERY):
            task = api.tasks[api.submit("scripted", url=f"http://site.test/{number}")]
            task.body = msgspec.structs.replace(task.body, job="shared")
        await api.until(lambda: all(row.failures for row in api.tasks.values()))

    reasons = [failed.reason for poll in api.polls for failed in poll.failed]
    assert reasons == ["forbidden"] * (CHECK_EVERY - 1) + [last_reason]


async def test_network_outage_uses_no_attempts_and_recovers_on_dead_host(
    tmp_path: Path, jumping_clock: MockClock, api: MemoryApi, ipfs: MemoryIpfs
) -> None:
    online = False
    async with running_worker(tmp_path, api, ipfs, is_online=lambda: online) as alice:
        alice.executor.act = fail_by_host
        alice.executor.cue.set()
        await api.until_status(api.submit("scripted", url="http://live.test/"), Status.FAILED)
        tasks = [api.submit("scripted", url=f"http://dead{number}.test/") for number in range(4)]
        await api.until(lambda: sum(len(poll.released) for poll in api.polls) > len(tasks))
        assert api.polls[-1].free == 0
        assert not any(api.tasks[task].failures for task in tasks)

        online = True
        await api.until(lambda: all(api.tasks[task].failures for task in tasks) and api.polls[-1].free == 3)


async def test_pause_is_respected(tmp_path: Path, jumping_clock: MockClock, api: MemoryApi, ipfs: MemoryIpfs) -> None:
    api.paused = "maintenance"
    async with running_worker(tmp_path, api, ipfs):
        task = api.submit()
        await api.until(lambda: len(api.polls) >= 3)
        assert api.tasks[task].status is Status.PENDING
        api.paused = None
        await api.until_status(task, Status.COMPLETED)


async def test_want_off_ignores_unannounced_tasks(
    tmp_path: Path, jumping_clock: MockClock, api: MemoryApi, ipfs: MemoryIpfs
) -> None:
    async with running_worker(tmp_path, api, ipfs, want=False):
        task = api.submit()
        await api.until(lambda: len(api.polls) >= 3)
        assert api.tasks[task].status is Status.PENDING


async def test_revoked_worker_exits(tmp_path: Path, api: MemoryApi, ipfs: MemoryIpfs) -> None:
    api.refuse = ErrorBody(code="key_revoked", message="no")
    with pytest.RaisesGroup(pytest.RaisesExc(ApiError), flatten_subgroups=True):
        async with running_worker(tmp_path, api, ipfs) as alice:
            await alice.exited.wait()


# Shutdown


async def test_first_signal_finishes_running_tasks_and_claims_no_more(
    tmp_path: Path, api: MemoryApi, ipfs: MemoryIpfs
) -> None:
    async with running_worker(tmp_path, api, ipfs) as alice:
        running = [api.submit("scripted") for _ in range(3)]
        await alice.executor.until(lambda: len(alice.executor.running) == 3)
        waiting = api.submit()
        await alice.stop.send(None)
        await api.until(lambda: api.polls[-1].free == 0 and api.polls[-1].want == 0)
        alice.executor.cue.set()
        await alice.exited.wait()

    assert [api.tasks[task].status for task in running] == [Status.COMPLETED] * 3
    assert api.tasks[waiting].status is Status.PENDING


async def test_idle_worker_exits_immediately(tmp_path: Path, api: MemoryApi, ipfs: MemoryIpfs) -> None:
    async with running_worker(tmp_path, api, ipfs) as alice:
        await api.until(lambda: len(api.polls) == 1)
        await alice.stop.send(None)
        with trio.fail_after(DEFAULT_GRACE_S - 1):
            await alice.exited.wait()


async def test_tasks_are_released_after_grace_period(
    tmp_path: Path, jumping_clock: MockClock, api: MemoryApi, ipfs: MemoryIpfs
) -> None:
    async with running_worker(tmp_path, api, ipfs) as alice:
        task = api.submit("scripted")
        await alice.executor.until(lambda: len(alice.executor.running) == 1)
        started_at = trio.current_time()
        await alice.stop.send(None)
        await alice.exited.wait()
        elapsed_s = trio.current_time() - started_at

    assert 8.0 <= elapsed_s < 9.0
    assert api.tasks[task].status is Status.PENDING
    assert [line.split(",")[1].strip() for line in alice.output if "Finishing" in line][:3] == [
        "8 s left. Press Ctrl-C again to stop now.",
        "7 s left. Press Ctrl-C again to stop now.",
        "6 s left. Press Ctrl-C again to stop now.",
    ]


async def test_second_signal_releases_tasks_immediately(tmp_path: Path, api: MemoryApi, ipfs: MemoryIpfs) -> None:
    async with running_worker(tmp_path, api, ipfs) as alice:
        task = api.submit("scripted")
        await alice.executor.until(lambda: len(alice.executor.running) == 1)
        await alice.stop.send(None)
        await alice.stop.send(None)
        with trio.fail_after(DEFAULT_GRACE_S - 1):
            await alice.exited.wait()

    assert api.tasks[task].status is Status.PENDING
    assert alice.executor.cancelled == [task]


async def test_worker_exits_even_if_root_is_down(
    tmp_path: Path, jumping_clock: MockClock, api: MemoryApi, ipfs: MemoryIpfs
) -> None:
    async with running_worker(tmp_path, api, ipfs) as alice:
        api.submit("scripted")
        await alice.executor.until(lambda: len(alice.executor.running) == 1)
        api.down = True
        started_at = trio.current_time()
        await alice.stop.send(None)
        await alice.exited.wait()
        assert trio.current_time() - started_at < 12.0
