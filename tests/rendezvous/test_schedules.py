"""Schedules as the door takes them, and the roots that run them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
import uuid_utils

from rendezvous.alerts import Alerts
from rendezvous.ledger.jobs.schedules import AddSchedule
from rendezvous.ledger.ledger import Ledger, open_ledger
from rendezvous.ledger.models.admin_ops import PutKey, Revoke
from rendezvous.policy.schedules import Timing
from rendezvous.schedules import Scheduler
from swarm.model import Role
from swarm.wire import CrawlRules, NewTask, Submission, encode
from tests.empty_ledger import write_empty_ledger
from tests.patience import TEST_TIMEOUT_S
from tests.rendezvous.api_harness import ApiHarness, running_api

HOUR_S = 3600.0
PAGE = NewTask(kind="noop", urls=("https://site.test/",))
HOURLY = {"name": "hourly", "cron": "0 * * * *", "submission": {"tasks": [PAGE]}}


@pytest_asyncio.fixture
async def stage(tmp_path: Path) -> AsyncIterator[ApiHarness]:
    async with running_api(tmp_path) as opened:
        yield opened


async def test_a_schedule_is_added_seen_changed_and_removed(stage: ApiHarness) -> None:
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
    ("changes", "said"),
    [
        ({"cron": "0 6 * *"}, "isn't a cron line"),
        ({"timezone": "Berlin"}, "Europe/Berlin"),
        ({"name": "a/b"}, "name"),
        ({"submission": {"tasks": [{"kind": "noop", "urls": ["ftp://x"]}]}}, "tasks[0]"),
        ({"submission": {"tasks": [PAGE], "job": str(uuid_utils.uuid7())}}, "leave job out"),
        ({"submission": {"tasks": [{"kind": "noop", "urls": ["http://x/"], "reward_wei": "5"}]}}, "no contract"),
    ],
)
async def test_what_no_run_could_be_made_of_is_refused_at_once(
    stage: ApiHarness, changes: dict[str, Any], said: str
) -> None:
    refused = await stage.operator.post("/v1/schedules", {**HOURLY, **changes})
    assert refused.status == 400
    assert said in refused.body["error"]["message"]


async def test_a_run_by_hand_is_a_job_like_others(stage: ApiHarness) -> None:
    carol = await stage.requester("carol")
    await carol.post("/v1/schedules", HOURLY)
    started = (await carol.post("/v1/schedules/hourly/run", Idempotency_Key="once")).data["job"]
    assert (await carol.post("/v1/schedules/hourly/run", Idempotency_Key="once")).data["job"] == started
    assert (await carol.post("/v1/schedules/hourly/run")).code == "wrong_status"

    alice = await stage.worker("alice")
    (grant,) = (await alice.poll(want=1))["grants"]
    assert grant["task"]["job"] == started
    await alice.poll(done=[alice.done(grant)])
    shown = (await carol.get("/v1/schedules/hourly")).data
    assert (shown["job"]["id"], shown["job"]["name"], shown["job"]["done"]) == (started, "hourly", True)
    assert [run["job"]["id"] for run in (await carol.get("/v1/schedules/hourly/runs")).data["items"]] == [started]


async def test_a_run_has_all_parts_of_a_long_list(stage: ApiHarness) -> None:
    await stage.operator.post("/v1/schedules", HOURLY)
    for number in (1, 2, 2):
        part = {"number": number, "submission": {"tasks": [{"kind": "noop", "urls": [f"https://site.test/{number}"]}]}}
        assert (await stage.operator.post("/v1/schedules/hourly/parts", part)).status == 200
    job = (await stage.operator.post("/v1/schedules/hourly/run")).data["job"]
    async with asyncio.timeout(TEST_TIMEOUT_S):
        while (await stage.operator.get(f"/v1/jobs/{job}")).data["total"] < 3:
            pass


async def test_secrets_of_requests_are_shown_to_nobody(stage: ApiHarness) -> None:
    submission = {"tasks": [PAGE], "request": {"headers": {"Authorization": "s3cret"}}}
    added = await stage.operator.post("/v1/schedules", {**HOURLY, "submission": submission})
    assert added.status == 200
    assert "s3cret" not in str(added.body)
    assert "s3cret" not in str((await stage.operator.get("/v1/schedules/hourly")).body)


@pytest.mark.parametrize("spec", [{}, {"_request": "of another job"}, {"_request": 5}])
@pytest.mark.parametrize("more", [{"request": {"headers": {"Accept-Language": "de"}}}, {}])
async def test_a_run_starts_whatever_its_requests_carry(stage: ApiHarness, more: dict[str, Any], spec: Any) -> None:
    urls = ["https://site.test/"]
    for kind, crawl in (("noop", {}), ("crawl-page", {"crawl": {"start": urls}})):
        submission = {"tasks": [{"kind": kind, "urls": urls, "spec": spec}], **more, **crawl}
        added = await stage.operator.post("/v1/schedules", {**HOURLY, "name": kind, "submission": submission})
        assert added.status == 200, added.body
        async with asyncio.timeout(TEST_TIMEOUT_S):
            assert "job" in (await stage.operator.post(f"/v1/schedules/{kind}/run")).data


# ── roots that run them ───────────────────────────────────────────────────────────────────────────────────────────


class Time:
    """The ledger's clock, which tests set."""

    def __init__(self) -> None:
        self.now = 1_800_000_000.0

    def __call__(self) -> float:
        return self.now


@asynccontextmanager
async def root(location: str, clock: Time) -> AsyncIterator[tuple[Ledger, Scheduler]]:
    """A root's ledger, and what starts its schedules; it looks when it is told."""
    async with open_ledger(location, clock=clock) as ledger:
        yield ledger, Scheduler(ledger, Alerts(wall=clock), asyncio.Event(), paid=False)


async def add(ledger: Ledger, name: str, submission: Submission | None = None) -> None:
    op = AddSchedule(
        id=str(uuid_utils.uuid7()),
        owner="carol",
        name=name,
        timing=Timing(cron="0 * * * *", timezone="UTC"),
        charged=False,
        paused=False,
        submission=encode(submission or Submission(tasks=(PAGE,))).decode(),
        request=None,
    )
    assert await ledger.call(op) is None


@pytest_asyncio.fixture
async def alone(tmp_path: Path) -> AsyncIterator[tuple[Ledger, Scheduler, Time]]:
    write_empty_ledger(tmp_path / "ledger.sqlite")
    clock = Time()
    async with root(str(tmp_path / "ledger.sqlite"), clock) as (ledger, scheduler):
        await ledger.call(PutKey(digest=b"key", role=Role.REQUESTER, owner="carol"))
        yield ledger, scheduler, clock


async def test_a_root_looks_again_when_something_is_due(alone: tuple[Ledger, Scheduler, Time]) -> None:
    ledger, scheduler, clock = alone
    assert await scheduler.start_due() == 60.0  # nothing ever
    await add(ledger, "hourly")
    due_at = ledger.reader.next_wake()
    assert due_at is not None
    clock.now = due_at - 7.0
    assert await scheduler.start_due() == pytest.approx(7.0)
    assert ledger.reader.jobs().items == ()
    clock.now = due_at
    await scheduler.start_due()
    assert [job.name for job in ledger.reader.jobs().items] == ["hourly"]


async def test_each_crawl_is_compared_with_the_one_before(alone: tuple[Ledger, Scheduler, Time]) -> None:
    ledger, scheduler, clock = alone
    url = "https://site.test/"
    crawl = Submission(tasks=(NewTask(kind="crawl-page", urls=(url,)),), crawl=CrawlRules(start=(url,), since="last"))
    await add(ledger, "nightly", crawl)
    clock.now += HOUR_S
    await scheduler.start_due()
    (job,) = ledger.reader.jobs().items
    assert job.crawl is not None
    assert job.crawl.rules.since == "last"  # there is none before it


async def test_a_run_that_cannot_start_is_an_alert_until_one_does(alone: tuple[Ledger, Scheduler, Time]) -> None:
    ledger, _, clock = alone
    alerts = Alerts(wall=clock)
    scheduler = Scheduler(ledger, alerts, asyncio.Event(), paid=False)
    await add(ledger, "hourly")
    await ledger.call(Revoke(owner="carol", who="operator", why="gone"))
    clock.now += HOUR_S
    await scheduler.start_due()
    (alert,) = alerts.active
    assert (alert.code, alert.subject) == ("schedule_failed", "carol/hourly")
    assert "carol has no key any more" in alert.message

    await ledger.call(PutKey(digest=b"other", role=Role.REQUESTER, owner="carol"))
    clock.now += HOUR_S
    await scheduler.start_due()
    assert alerts.active == ()


async def test_two_roots_start_each_run_once_though_one_goes_in_the_middle(postgres_database: str) -> None:
    clock, count = Time(), 150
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
            starting.cancel()  # whatever it had asked for is done, or isn't
            await asyncio.gather(second.start_due(), second.start_due())
        names = [schedule.name for schedule in ledger.reader.schedules(None, None, 1_000).items]
        assert len(names) == count
        runs = [job.name for job in ledger.reader.jobs(limit=1_000).items]
        assert sorted(runs) == sorted(names)  # the second ones were left out: the first still go
