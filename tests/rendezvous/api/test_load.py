"""Tests of a root under load: larger polls, postponed claims, a rush of enrolments and a lack of descriptors."""

from __future__ import annotations

import asyncio
import contextlib
import resource
import sqlite3
from pathlib import Path

import aiohttp
import pytest

from harness.api import ApiHarness, running_api
from harness.patience import TEST_TIMEOUT_S
from harness.scene import Scene
from rendezvous.fleet import matching
from rendezvous.fleet.load import STUCK_S, WINDOW_S, LoadMeter
from rendezvous.ledger.models.admin_ops import Pause
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.policy.load import MAX_IN_PROGRESS, MAX_REPORT_AFTER_S
from rendezvous.ledger.policy.pauses import Scope
from swarm.wire import Requires
from tests.rendezvous.api.dispatch.test_session import open_session


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


def record_busy_fleet(meter: LoadMeter, clock: Clock) -> None:
    for number in range(4):
        meter.record_grants(WorkerRef(f"0x{number:040}", "instance"), 16)
    clock.now += WINDOW_S


def make_loaded(api: ApiHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    meter = LoadMeter(clock := Clock())
    record_busy_fleet(meter, clock)
    monkeypatch.setattr(api.server.fleet, "load_meter", meter)


@pytest.mark.parametrize("is_read_meanwhile", [True, False])
def test_delay_ends_with_the_load(is_read_meanwhile: bool) -> None:
    meter = LoadMeter(clock := Clock())
    meter.record_backlog("job")
    record_busy_fleet(meter, clock)
    if is_read_meanwhile:
        assert meter.has_backlog("job")
        assert meter.report_after_s == MAX_REPORT_AFTER_S
    clock.now += WINDOW_S
    assert (meter.report_after_s, meter.has_backlog("job")) == (0, False)


@pytest.mark.parametrize(("backlog_s", "delay_s"), [(0.0, MAX_REPORT_AFTER_S), (3600.0, None)], ids=["old", "new"])
async def test_loaded_root_requests_a_delay_unless_the_worker_holds_a_new_task(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, backlog_s: float, delay_s: float | None
) -> None:
    monkeypatch.setattr("rendezvous.ledger.policy.load.BACKLOG_S", backlog_s)
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        assert "report_after_s" not in await alice.poll(want=1)
        make_loaded(api, monkeypatch)
        await api.submit(api.operator)
        response = await alice.poll(want=1)
        (grant,) = response["grants"]
        assert response.get("report_after_s") == delay_s
        response = await alice.poll(held=[{"task": grant["task"]["id"], "fence": grant["fence"]}])
        assert response.get("report_after_s") == delay_s
        assert (await alice.poll(done=[alice.done(grant)]))["report_after_s"] == MAX_REPORT_AFTER_S


async def test_interactive_task_ends_the_delay(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        make_loaded(api, monkeypatch)
        assert "report_after_s" in await alice.poll()
        await api.submit(api.operator, tier="interactive")
        assert "report_after_s" not in await alice.poll()


async def test_loaded_root_announces_tasks_only_for_workers_that_need_offers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_api(tmp_path) as api, open_session(api, alice := await api.worker("alice")):
        await alice.poll(gossip=True, free=8, want=8)
        await (await api.worker("bob")).poll(gossip=True, free=3, want=0)
        await (await api.worker("carol")).poll(gossip=True, free=2, want=2)  # without a session
        assert matching.count_free_slots(api.server.fleet, "noop", Requires()) == 13
        make_loaded(api, monkeypatch)
        assert matching.count_free_slots(api.server.fleet, "noop", Requires()) == 5


async def test_overloaded_root_grants_offers_to_a_worker_that_takes_nothing_else(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        await api.submit(api.operator)
        (task,) = (await api.operator.get("/v1/tasks")).data["items"]
        with contextlib.ExitStack() as stack:
            for _ in range(MAX_IN_PROGRESS):
                stack.enter_context(api.server.fleet.load_meter.track_request())
            response = await alice.poll(offers=[task["id"]], want=0)
        assert [grant["task"]["id"] for grant in response["grants"]] == [task["id"]]


def test_root_that_finishes_no_request_is_stuck() -> None:
    meter = LoadMeter(clock := Clock())
    with meter.track_request():
        clock.now += STUCK_S
    assert meter.is_making_progress()
    with meter.track_request():
        clock.now += STUCK_S
        assert not meter.is_making_progress()


async def test_overloaded_root_accepts_results_and_postpones_claims(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        await api.submit(api.operator, 2)
        (grant,) = (await alice.poll(want=1))["grants"]
        with contextlib.ExitStack() as stack:
            for _ in range(MAX_IN_PROGRESS):
                stack.enter_context(api.server.fleet.load_meter.track_request())
            report, claim = await alice.poll(done=[alice.done(grant)], want=1), await alice.poll(want=1)
        assert report["outcomes"][0]["status"] == "completed"
        for response in (report, claim):
            assert "grants" not in response
            assert response["retry_after_s"] >= 1
        assert len((await alice.poll(want=1))["grants"]) == 1


@pytest.mark.parametrize("want", [0, 1])
@pytest.mark.parametrize("is_other_root", [False, True])
async def test_overloaded_root_keeps_reporting_a_pause(tmp_path: Path, want: int, is_other_root: bool) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        await alice.poll()
        if is_other_root:
            await api.server.ledger.call(Pause(scope=Scope.SWARM, name="", who="bob", why="maintenance"))
            await alice.poll()
        else:
            await api.operator.post("/v1/admin/pause", {"why": "maintenance"})
        with contextlib.ExitStack() as stack:
            for _ in range(MAX_IN_PROGRESS):
                stack.enter_context(api.server.fleet.load_meter.track_request())
            assert (await alice.poll(want=want))["paused"].endswith("maintenance")
            await api.operator.post("/v1/admin/resume", {})
            assert "paused" not in await alice.poll(want=want)


async def test_root_keeps_the_session_alive_while_a_poll_waits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rendezvous.api.dispatch.sessions.RECHECK_S", 0.05)
    monkeypatch.setattr("rendezvous.api.dispatch.sessions.SLOW_S", 0.0)
    monkeypatch.setattr(LoadMeter, "is_making_progress", lambda _: True)
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        async with open_session(api, alice, autoping=False) as session:
            with contextlib.closing(
                sqlite3.connect(tmp_path / "root" / "ledger.sqlite", timeout=TEST_TIMEOUT_S)
            ) as other:
                other.execute("BEGIN IMMEDIATE")
                await session.send_poll()
                assert (await session.receive())["frame"] == "nudge"
                await session.socket.ping()
                while (message := await session.socket.receive(TEST_TIMEOUT_S)).type is not aiohttp.WSMsgType.PONG:
                    assert message.json()["frame"] == "nudge"
            while (frame := await session.receive())["frame"] == "nudge":
                pass
            assert (frame["frame"], frame["n"]) == ("turn", 1)


async def test_enrolment_that_cannot_start_gets_a_retry_delay(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rendezvous.api.worker.enrol.MAX_WAIT_S", 0.05)
    async with running_api(tmp_path) as api:
        request, *_ = api.enrolment("alice", await api.challenge())
        async with api.server.enrolling:
            reply = await api.anyone.post("/v1/enrolments", request)
        assert reply.code == "rate_limited"
        assert reply.body["error"]["retry_after_s"] > 0
        assert (await api.anyone.post("/v1/enrolments", request)).status == 201


@pytest.mark.slow
async def test_root_raises_its_descriptor_limit_and_keeps_the_last_ones_for_operators(tmp_path: Path) -> None:
    hard = 160
    (tmp_path / "sitecustomize.py").write_text(
        f"import resource; resource.setrlimit({resource.RLIMIT_NOFILE}, (64, {hard}))"
    )
    async with running_api(tmp_path) as api:
        key = (await api.worker("alice")).key
    (tmp_path / "root").rename(tmp_path / "root-data")
    with Scene(tmp_path, cold_start=True) as scene:
        root = scene.root("--p2p", "off", env={"PYTHONPATH": str(tmp_path)})
        assert resource.prlimit(root.process.pid, resource.RLIMIT_NOFILE) == (hard, hard)
        async with contextlib.AsyncExitStack() as stack:
            for _ in range(hard):  # fill the descriptors with idle connections, until the root closes one
                http = await stack.enter_async_context(aiohttp.ClientSession(root.url))
                async with http.get("/healthz") as response:
                    await response.read()
                if response.headers.get("Connection") == "close":
                    break
            for _ in range(8):  # these take any descriptor that the root has freed in the meantime
                _, writer = await asyncio.open_connection(root.host, root.port)
                stack.callback(writer.close)
            with pytest.raises(aiohttp.WSServerHandshakeError) as rejection:
                await http.ws_connect("/v1/session", headers={"Authorization": f"Bearer {key}"})
            assert rejection.value.status == 429
            assert root.api.call("GET", "/v1/workers").status == 200
        assert [event["limit"] for event in root.process.events("file_descriptors_low")] == [hard]
