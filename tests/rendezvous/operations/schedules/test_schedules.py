"""Tests of the schedule API and the scheduler."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
import uuid_utils

from harness.api import ApiHarness, running_api
from harness.empty_ledger import write_empty_ledger
from harness.families import build_families
from harness.patience import TEST_TIMEOUT_S
from rendezvous.alerts.board import Alerts
from rendezvous.apps.table import LEDGER_HOOKS
from rendezvous.ledger.jobs.schedules import AddSchedule
from rendezvous.ledger.ledger import Ledger, open_ledger
from rendezvous.ledger.models.admin_ops import PutKey, Revoke
from rendezvous.ledger.policy.schedules import Timing
from rendezvous.operations.schedules.runner import Scheduler
from swarm.model import Role
from swarm.wire import CrawlRules, NewTask, Submission, encode

HOUR_S = 3600.0
PAGE = NewTask(kind="noop", urls=("https://site.test/",))
HOURLY = {"name": "hourly", "cron": "0 * * * *", "submission": {"tasks": [PAGE]}}


@pytest_asyncio.fixture
async def stage(tmp_path: Path) -> AsyncIterator[ApiHarness]:
    async with running_api(tmp_path) as opened:
        yield opened


async def test_schedule_can_be_added_read_changed_and_removed(stage: ApiHarness) -> None:
    carol, dave = await stage.requester("carol"), await stage.requester("dave")
    added = (await carol.post("/v1/schedules", {**HOURLY, "timezone": "Europe/Berlin"})).data
    assert 0 < added["next_at"] - stage.server.wall() <= HOUR_S
    assert added["submission"]["tasks"][0]["urls"] == ["https://site.test/"]
    assert [one["name"] for one in (await carol.get("/v1/schedules")).data["items"]] == ["hourly"]
    assert (await dave.get("/v1/schedules")).data["items"] == []
    assert (await dave.get(f"/v1/schedules/{added['id']}")).code == "not_found"
    assert (await stage.operator.get(f"/v1/schedules/{added['id']}")).data["owner"] == "carol"

    changed = (await carol.post("/v1/schedules/hourly", {"cron": "@daily", "paused": True})).data
    assert (changed["cron"], changed["timezone"]) == ("@daily", "Europe/Berlin")
    assert "next_at" not in changed
    assert (await carol.call("DELETE", "/v1/schedules/hourly")).status == 200
    assert (await carol.get("/v1/schedules/hourly")).code == "not_found"


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"cron": "0 6 * *"}, "invalid cron expression"),
        ({"timezone": "Berlin"}, "Europe/Berlin"),
        ({"name": "a/b"}, "name"),
        ({"submission": {"tasks": [{"kind": "noop", "urls": ["ftp://x"]}]}}, "tasks[0]"),
        ({"submission": {"tasks": [PAGE], "job": str(uuid_utils.uuid7())}}, "job must be omitted"),
        ({"submission": {"tasks": [{"kind": "noop", "urls": ["http://x/"], "reward_wei": "5"}]}}, "no contract"),
    ],
)
async def test_invalid_schedule_is_rejected(stage: ApiHarness, changes: dict[str, Any], message: str) -> None:
    response = await stage.operator.post("/v1/schedules", {**HOURLY, **changes})
    assert response.status == 400
    assert message in response.body["error"]["message"]


async def test_manual_run_creates_ordinary_job(stage: ApiHarness) -> None:
    carol = await stage.requester("carol")
    await carol.post("/v1/schedules", HOURLY)
    started = (await carol.post("/v1/schedules/hourly/run", Idempotency_Key="once")).data["job"]
    assert (await carol.post("/v1/schedules/hourly/run", Idempotency_Key="once")).data["job"] == started
    assert (await carol.post("/v1/schedules/hourly/run")).code == "wrong_status"

    alice = await stage.worker("alice")
    (grant,) = (await alice.poll(want=1))["grants"]
    assert grant["task"]["job"] == started
    await alice.poll(done=[alice.done(grant)])
    view = (await carol.get("/v1/schedules/hourly")).data
    assert (view["job"]["id"], view["job"]["name"], view["job"]["done"]) == (started, "hourly", True)
    assert [run["job"]["id"] for run in (await carol.get("/v1/schedules/hourly/runs")).data["items"]] == [started]


async def test_run_includes_all_parts(stage: ApiHarness) -> None:
    await stage.operator.post("/v1/schedules", HOURLY)
    for number in (1, 2, 2):
        part = {"number": number, "submission": {"tasks": [{"kind": "noop", "urls": [f"https://site.test/{number}"]}]}}
        assert (await stage.operator.post("/v1/schedules/hourly/parts", part)).status == 200
    job = (await stage.operator.post("/v1/schedules/hourly/run")).data["job"]
    async with asyncio.timeout(TEST_TIMEOUT_S):
        while (await stage.operator.get(f"/v1/jobs/{job}")).data["total"] < 3:
            pass


async def test_request_secrets_are_not_exposed(stage: ApiHarness) -> None:
    submission = {"tasks": [PAGE], "request": {"headers": {"Authorization": "s3cret"}}, "trust_all_workers": True}
    added = await stage.operator.post("/v1/schedules", {**HOURLY, "submission": submission})
    assert added.status == 200
    assert "s3cret" not in str(added.body)
    assert "s3cret" not in str((await stage.operator.get("/v1/schedules/hourly")).body)


@pytest.mark.parametrize("spec", [{}, {"_request": "of another job"}, {"_request": 5}])
@pytest.mark.parametrize("more", [{"request": {"headers": {"Accept-Language": "de"}}}, {}])
async def test_run_starts_with_any_request_options(stage: ApiHarness, more: dict[str, Any], spec: Any) -> None:
    urls = ["https://site.test/"]
    for kind, crawl in (("noop", {}), ("crawl-page", {"crawl": {"start": urls}})):
        submission = {"tasks": [{"kind": kind, "urls": urls, "spec": spec}], **more, **crawl}
        added = await stage.operator.post("/v1/schedules", {**HOURLY, "name": kind, "submission": submission})
        assert added.status == 200, added.body
        async with asyncio.timeout(TEST_TIMEOUT_S):
            assert "job" in (await stage.operator.post(f"/v1/schedules/{kind}/run")).data


# ── scheduler ───────── ───────────────────────────────────────────────────────────────────────────────────────────


class Clock:
    """A manually advanced clock."""

    def __init__(self) -> None:
        self.now = 1_800_000_000.0

    def __call__(self) -> float:
        return self.now


@asynccontextmanager
async def root(location: str, clock: Clock) -> AsyncIterator[tuple[Ledger, Scheduler]]:
    """Open a ledger with a scheduler that the test drives."""
    async with open_ledger(location, hooks=LEDGER_HOOKS, clock=clock) as ledger:
        yield ledger, Scheduler(ledger, build_families(ledger), Alerts(wall=clock), asyncio.Event(), paid=False)


async def add(ledger: Ledger, name: str, submission: Submission | None = None) -> None:
    op = AddSchedule(
        id=str(uuid_utils.uuid7()),
        owner="carol",
        name=name,
        timing=Timing(cron="0 * * * *", timezone="UTC"),
        paused=False,
        submission=encode(submission or Submission(tasks=(PAGE,))).decode(),
        request=None,
    )
    assert await ledger.call(op) is None


@pytest_asyncio.fixture
async def single_root(tmp_path: Path) -> AsyncIterator[tuple[Ledger, Scheduler, Clock]]:
    write_empty_ledger(tmp_path / "ledger.sqlite")
    clock = Clock()
    async with root(str(tmp_path / "ledger.sqlite"), clock) as (ledger, scheduler):
        await ledger.call(PutKey(digest=b"key", role=Role.REQUESTER, owner="carol"))
        yield ledger, scheduler, clock


async def test_scheduler_sleeps_until_next_run(single_root: tuple[Ledger, Scheduler, Clock]) -> None:
    ledger, scheduler, clock = single_root
    assert await scheduler.start_due() == 60.0  # no schedules yet
    await add(ledger, "hourly")
    due_at = ledger.reader.next_wake()
    assert due_at is not None
    clock.now = due_at - 7.0
    assert await scheduler.start_due() == pytest.approx(7.0)
    assert ledger.reader.jobs().items == ()
    clock.now = due_at
    await scheduler.start_due()
    assert [job.name for job in ledger.reader.jobs().items] == ["hourly"]


async def test_scheduled_crawl_keeps_since_last(single_root: tuple[Ledger, Scheduler, Clock]) -> None:
    ledger, scheduler, clock = single_root
    url = "https://site.test/"
    crawl = Submission(tasks=(NewTask(kind="crawl-page", urls=(url,)),), crawl=CrawlRules(start=(url,), since="last"))
    await add(ledger, "nightly", crawl)
    clock.now += HOUR_S
    await scheduler.start_due()
    (job,) = ledger.reader.jobs().items
    assert job.crawl is not None
    assert job.crawl.rules.since == "last"  # there is no previous run


async def test_failed_start_raises_alert_until_a_run_starts(single_root: tuple[Ledger, Scheduler, Clock]) -> None:
    ledger, _, clock = single_root
    alerts = Alerts(wall=clock)
    scheduler = Scheduler(ledger, build_families(ledger), alerts, asyncio.Event(), paid=False)
    await add(ledger, "hourly")
    await ledger.call(Revoke(owner="carol", who="operator", why="gone"))
    clock.now += HOUR_S
    await scheduler.start_due()
    (alert,) = alerts.active
    assert (alert.code, alert.subject) == ("schedule_failed", "carol/hourly")
    assert "carol no longer has a valid API key" in alert.message

    await ledger.call(PutKey(digest=b"other", role=Role.REQUESTER, owner="carol"))
    clock.now += HOUR_S
    await scheduler.start_due()
    assert alerts.active == ()


async def test_stored_paid_crawl_without_a_limit_raises_alert(single_root: tuple[Ledger, Scheduler, Clock]) -> None:
    ledger, _, clock = single_root
    alerts = Alerts(wall=clock)
    page = NewTask(kind="crawl-page", urls=PAGE.urls, reward_wei="5")
    await add(ledger, "shop", Submission(tasks=(page,), crawl=CrawlRules(start=PAGE.urls)))
    clock.now += HOUR_S

    await Scheduler(ledger, build_families(ledger), alerts, asyncio.Event(), paid=True).start_due()

    (alert,) = alerts.active
    assert "swarm schedule change shop crawl" in alert.message
    assert ledger.reader.jobs().items == ()


async def test_two_roots_start_each_run_once_if_one_is_interrupted(postgres_database: str) -> None:
    clock, count = Clock(), 150
    async with AsyncExitStack() as stack:
        ledger, first = await stack.enter_async_context(root(postgres_database, clock))
        _, second = await stack.enter_async_context(root(postgres_database, clock))
        await ledger.call(PutKey(digest=b"key", role=Role.REQUESTER, owner="carol"))
        await asyncio.gather(*(add(ledger, f"s{number}") for number in range(count)))
        for _ in range(2):
            clock.now += 2 * HOUR_S
            starting = asyncio.create_task(first.start_due())
            while not await ledger.read(lambda reader: reader.jobs().items):
                pass
            starting.cancel()  # its pending operations may or may not commit
            await asyncio.gather(second.start_due(), second.start_due())
        names = [schedule.name for schedule in ledger.reader.schedules(None, None, 1_000).items]
        assert len(names) == count
        runs = [job.name for job in ledger.reader.jobs(limit=1_000).items]
        assert sorted(runs) == sorted(names)  # the second runs were skipped as overlapping
