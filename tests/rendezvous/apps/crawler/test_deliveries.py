"""Tests of schedules that write their runs to a directory, a bucket or a database."""

# ruff: noqa: ASYNC240 -- the files are tiny

from __future__ import annotations

import asyncio
import csv
import json
import re
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import boto3
import pytest
import pytest_asyncio
from structlog.testing import capture_logs

from harness.api import ApiHarness, Caller, running_api
from harness.patience import TEST_TIMEOUT_S
from harness.services.postgres import Postgres
from harness.services.seaweedfs import BUCKET, aws_environment, running_seaweedfs
from harness.tied import tied
from rendezvous.apps.crawler.ledger.run_reader import RunReader
from rendezvous.apps.crawler.outputs import check_output, prepare_output
from rendezvous.directory import open_directory
from rendezvous.ledger.policy.outputs import parse_allowed_output
from swarm.cli.crawling.export_process import export
from swarm.errors import ConfigurationError, MalformedInput
from swarm.protocol.deliveries import DeliveryView, ExportRequest, ScheduleOutput
from tests.rendezvous.apps.crawler.quality.test_field_guard import BROKEN, GOOD, SCRAPER, _complete_pages, _submit
from tests.rendezvous.operations.schedules.test_schedule_commands import Commands, swarm
from tests.rendezvous.store.test_cleanup import wait_for

__all__ = ["swarm"]

URL = "http://shop.example/tea"
SUBMISSION = {"tasks": [{"kind": "scrape", "urls": [URL], "spec": {"extract": {"title": "h1::text"}}}]}


def allowing(*locations: object) -> dict[str, Any]:
    return {
        "allow_output": tuple(parse_allowed_output(str(location)) for location in locations),
        "host_rate": 0.0,
        "newcomer_budget": 0,
    }


@pytest.fixture
def exports(tmp_path: Path) -> Path:
    (tmp_path / "exports").mkdir()
    return tmp_path / "exports"


@pytest_asyncio.fixture
async def stage(tmp_path: Path, exports: Path) -> AsyncIterator[ApiHarness]:
    async with running_api(tmp_path, **allowing(exports)) as opened:
        yield opened


async def add(caller: Caller, location: object, name: str = "shop", **options: Any) -> Any:
    output = {"location": str(location), **options}
    return await caller.post(
        "/v1/schedules", {"name": name, "cron": "@yearly", "submission": SUBMISSION, "output": output}
    )


async def run(api: ApiHarness, caller: Caller, title: str, name: str = "shop") -> str:
    job = (await caller.post(f"/v1/schedules/{name}/run")).data["job"]
    assert await _complete_pages(api, await api.trusted_worker(f"worker-{job[-8:]}"), 1, [{"title": title}])
    return job


async def poll(read: Callable[[], Awaitable[Any]]) -> Any:
    async with asyncio.timeout(TEST_TIMEOUT_S):
        while not (value := await read()):  # noqa: ASYNC110 -- the API has no completion event
            await asyncio.sleep(0.1)
    return value


async def wait_for_deliveries(caller: Caller, *states: str, name: str = "shop") -> list[Any]:
    """Wait until a schedule's deliveries, oldest first, have these states."""

    async def read() -> Any:
        deliveries = [run["delivery"] for run in (await caller.get(f"/v1/schedules/{name}/runs")).data["items"]][::-1]
        return [delivery["state"] for delivery in deliveries] == [*states] and deliveries

    return await poll(read)


def titles(path: Path) -> list[str]:
    with path.open() as file:
        return [row["title"] for row in csv.DictReader(file)]


@pytest.mark.slow
async def test_each_run_gets_its_own_file(swarm: Commands, stage: ApiHarness, exports: Path) -> None:
    job = ("submit", URL, "-e", "title=h1::text", "-o", f"{exports}/shop/{{date}}.csv", "--no-ids")
    added = await swarm("schedule", "add", "shop", "@yearly", *job)
    assert added.err == f"the root will write each run to {exports}/shop/{{date}}.csv\n"
    for title in ("Green", "Black"):
        await run(stage, stage.operator, title)
    await wait_for_deliveries(stage.operator, "delivered", "delivered")

    first, second = sorted(exports.glob("shop/*"))
    assert (first.read_text().split(), titles(second)) == (["_url,title", f"{URL},Green"], ["Black"])
    assert f"1 completed; 1 row in {second}" in (await swarm("schedule", "list")).out
    assert f"1 row in {first}" in (await swarm("schedule", "show", "shop")).out


@pytest.mark.slow
async def test_follow_keeps_earlier_runs_of_the_day(swarm: Commands, stage: ApiHarness, exports: Path) -> None:
    await stage.operator.post("/v1/schedules", {"name": "shop", "cron": "@yearly", "submission": SUBMISSION})
    for title in ("Green", "Black"):
        await run(stage, stage.operator, title)
    command = [sys.executable, "-c", "from swarm.cli.swarm import main; main()", "results", "shop", "--follow"]
    with subprocess.Popen(tied([*command, "-o", f"{exports}/{{date}}.csv"])) as following:  # noqa: ASYNC220
        try:
            await wait_for(lambda: any(exports.glob("*.csv")))
        finally:
            following.kill()
    assert [titles(path) for path in exports.glob("*_2.csv")] == [["Black"]]


async def test_commands_default_to_the_job_started_by_hand(swarm: Commands, stage: ApiHarness) -> None:
    manual = await _submit(stage.operator, 1)
    await stage.operator.post("/v1/schedules", {"name": "shop", "cron": "@yearly", "submission": SUBMISSION})
    with closing(sqlite3.connect("root/ledger.sqlite")) as ledger, ledger:
        ledger.execute("UPDATE schedules SET due_at = 1, wake_at = 1")
    stage.server.schedules_changed.set()
    await wait_for(lambda: RunReader(stage.server.ledger.reader).last_job_number() == 2)
    assert f"using job {manual}, the latest job started by hand" in (await swarm("fields")).err


async def test_output_can_be_changed_and_removed(swarm: Commands, exports: Path) -> None:
    await swarm("schedule", "add", "shop", "@yearly", "-o", f"{exports}/a.sqlite", "--table", "crawl", "crawl", URL)
    await swarm("schedule", "change", "shop", "submit", URL)
    assert "a.sqlite, table crawl" in (await swarm("schedule", "show", "shop")).out
    rejected = await swarm("schedule", "change", "shop", "-o", "shop.csv")
    assert (rejected.code, f"the operator allows: {exports}/FILE" in rejected.err) == (1, True)
    assert "each run will replace" in (await swarm("schedule", "change", "shop", "-o", f"{exports}/b.csv")).err
    await swarm("schedule", "run", "shop")
    assert "1 run will not be delivered" in (await swarm("schedule", "change", "shop", "--no-output")).err
    assert "b.csv" not in (await swarm("schedule", "show", "shop")).out


@pytest.mark.slow
async def test_failed_delivery_survives_restart_and_retention(tmp_path: Path, exports: Path) -> None:
    async with running_api(tmp_path, **allowing(exports)) as api:
        await add(api.operator, exports / "latest.csv")
        shutil.rmtree(exports)
        first = await run(api, api.operator, "Green")
        await run(api, api.operator, "Black")
        await wait_for_deliveries(api.operator, "failed", "pending")
        assert (await api.operator.call("DELETE", f"/v1/jobs/{first}")).code == "wrong_status"

    async with running_api(tmp_path, retention=0.001, **allowing(exports)) as api:
        await wait_for(lambda: api.server.alerts.active)
        (alert,) = api.server.alerts.active
        assert (alert.code, alert.subject) == ("delivery_failed", "operator/shop")
        assert alert.message.endswith("latest.csv: No such file or directory")
        assert api.server.ledger.reader.has_job(first)
        exports.mkdir()
        await wait_for(lambda: not api.server.ledger.reader.has_job(first))
        await wait_for_deliveries(api.operator, "delivered")
        assert api.server.alerts.active == ()
    assert titles(exports / "latest.csv") == ["Black"]


async def test_database_is_written_with_credentials_that_requester_never_sees(
    tmp_path: Path, postgres: Postgres, postgres_database: str
) -> None:
    public = postgres_database.replace("root@", "")
    secret = postgres_database.replace("root@", "exporter:s3cret@")
    database = public.rpartition("/")[2]
    async with running_api(tmp_path, **allowing(secret)) as api:
        carol = await api.requester("carol")
        rejected = await add(carol, "postgresql://127.0.0.1/other")
        assert rejected.body["error"]["message"].endswith(f"allows: {public}")
        await add(carol, public, table="teas")
        await run(api, carol, "Green")
        (seen_by_operator,) = await wait_for_deliveries(api.operator, "failed", name="carol%2Fshop")
        assert 'role "exporter" does not exist' in seen_by_operator["error"]
        assert "s3cret" not in json.dumps(seen_by_operator)
        for path in ("/v1/schedules", "/v1/schedules/shop", "/v1/schedules/shop/runs"):
            assert "exporter" not in json.dumps((await carol.get(path)).body)

        postgres.execute("CREATE ROLE exporter LOGIN; GRANT CREATE ON SCHEMA public TO exporter", database)
        assert (await carol.post("/v1/schedules/shop/deliver")).status == 200
        await wait_for_deliveries(carol, "delivered")
    assert postgres.execute("SELECT title, _url FROM teas", database) == [("Green", URL)]


@pytest.fixture
def bucket(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, needs_s3: None) -> Iterator[Any]:
    (tmp_path / "s3").mkdir()
    with running_seaweedfs(tmp_path / "s3") as port:
        for name, value in aws_environment(port).items():
            monkeypatch.setenv(name, value)
        with closing(boto3.Session(region_name="us-east-1").client("s3")) as client:
            yield client


async def test_two_roots_write_each_run_to_a_bucket_once(tmp_path: Path, postgres_database: str, bucket: Any) -> None:
    settings = allowing(f"s3://{BUCKET}/exports") | {"ledger": postgres_database, "store": f"s3://{BUCKET}/store"}
    with open_directory(tmp_path / "one/root", name=None):
        shutil.copytree(tmp_path / "one", tmp_path / "two")
    async with running_api(tmp_path / "one", **settings) as one, running_api(tmp_path / "two", **settings) as two:
        await add(one.operator, f"s3://{BUCKET}/exports/{{date}}.jsonl")
        with capture_logs() as logs:
            jobs = [await run(api, one.operator, title) for api, title in ((one, "Green"), (two, "Black"))]
            await wait_for_deliveries(one.operator, "delivered", "delivered")
            await wait_for(lambda: sum(entry["event"] == "delivery_attempted" for entry in logs) >= 2)
    assert sorted(entry["job"] for entry in logs if entry["event"] == "delivery_attempted") == sorted(jobs)
    keys = [entry["Key"] for entry in bucket.list_objects_v2(Bucket=BUCKET, Prefix="exports/")["Contents"]]
    assert [json.load(bucket.get_object(Bucket=BUCKET, Key=key)["Body"])["title"] for key in keys] == ["Green", "Black"]


@pytest.mark.slow
async def test_empty_run_raises_alert_and_can_be_forced(swarm: Commands, stage: ApiHarness, exports: Path) -> None:
    await add(stage.operator, exports / "{time}.csv")
    job = await run(stage, stage.operator, "")
    await wait_for(lambda: stage.server.alerts.is_active("delivery_incomplete", "operator/shop"))
    assert "not delivered: the run produced no rows" in (await swarm("schedule", "list")).out
    assert not any(exports.iterdir())
    assert (await swarm("schedule", "deliver", "shop", job, "--force")).code == 0
    await wait_for_deliveries(stage.operator, "delivered")
    assert [titles(path) for path in exports.iterdir()] == [[""]]


@pytest.mark.parametrize(
    ("flaw", "summary"),
    [
        ("failed", "incomplete: 1 page failed: http_4xx; 9 rows in out.csv"),
        ("broken", "incomplete: price .*; 10 rows in out.csv"),
        ("bad", "not delivered: bad run: (no rows|every selector)"),
        ("cancelled", "not delivered: the run was cancelled with 1 task left"),
    ],
)
async def test_flawed_run_is_reported(
    stage: ApiHarness, exports: Path, monkeypatch: pytest.MonkeyPatch, flaw: str, summary: str
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(exports.parent))
    alice = await stage.trusted_worker("alice")
    await _submit(stage.operator, 10)
    await _complete_pages(stage, alice, 10, GOOD)
    job = await _submit(stage.operator, 10)
    rows = {"broken": BROKEN, "bad": [{"title": None, "price": None}]}.get(flaw, GOOD)
    await _complete_pages(stage, alice, 9, rows)
    if flaw == "cancelled":
        await stage.operator.post(f"/v1/jobs/{job}/cancel")
    elif flaw == "failed":
        (grant,) = (await alice.poll(want=1, hello=SCRAPER))["grants"]
        await alice.poll(failed=[{"task": grant["task"]["id"], "fence": grant["fence"], "reason": "http_4xx"}])
    else:
        await _complete_pages(stage, alice, 1, rows)
    output = ScheduleOutput(str(exports / "out.csv"))
    request = ExportRequest(
        url=stage.url, key=stage.operator.key, job=job, output=output, name="out.csv", force=False, is_truncated=False
    )
    outcome: DeliveryView = await asyncio.to_thread(export, request)
    assert re.match(summary, outcome.summary)
    assert (exports / "out.csv").exists() == summary.startswith("incomplete")


@pytest.mark.parametrize(
    ("location", "options", "message"),
    [
        ("EXPORTS/dave/a.csv", {}, "operator allows"),
        ("EXPORTS/carol2/a.csv", {}, "operator allows"),
        ("EXPORTS/carol/../dave/a.csv", {}, "operator allows"),
        ("EXPORTS/carol/.hidden.csv", {}, "operator allows"),
        ("EXPORTS/carol/a\n.csv", {}, "operator allows"),
        ("EXPORTS/carol/{job}.csv", {}, "placeholders"),
        ("EXPORTS/carol/a.php", {"format": "csv"}, "must end with"),
        ("EXPORTS/carol/a.csv", {"format": "postgresql"}, "format must be"),
        ("EXPORTS/carol/a.sqlite", {"no_ids": True}, "ID columns"),
        ("s3://bucket/prefix2/a.csv", {}, "operator allows"),
        ("s3://bucket/prefix/../a.csv", {}, "operator allows"),
        ("s3://bucket/prefix/a.sqlite", {}, "not supported"),
        ("postgresql://db.invalid/shop?host=other.invalid", {}, "operator allows"),
        ("postgresql://admin@db.invalid/shop", {}, "operator allows"),
        ("postgresql://db.invalid/shop", {"table": "other.pages"}, "table name"),
        ("postgresql://db.invalid/shop", {"table": "pg_class"}, "table name"),
    ],
)
def test_output_outside_allowed_locations_is_rejected(
    exports: Path, location: str, options: dict[str, Any], message: str
) -> None:
    settings = allowing(exports / "{owner}", "s3://bucket/prefix/", "postgres://me:pw@db.invalid/shop?password=pw")
    check_output(settings["allow_output"], ScheduleOutput(f"{exports}/carol/day={{date}}/a.csv"), owner="carol")
    output = ScheduleOutput(location.replace("EXPORTS", str(exports)), **options)
    with pytest.raises(MalformedInput, match=message) as error:
        check_output(settings["allow_output"], output, owner="carol")
    assert not any(secret in str(error.value) for secret in ("me:", ":pw", "=pw"))


def test_symbolic_link_cannot_lead_out_of_allowed_directory(exports: Path) -> None:
    (exports / "link").symlink_to(exports.parent)
    with pytest.raises(MalformedInput, match="not a regular file inside"):
        prepare_output(allowing(exports)["allow_output"], ScheduleOutput(f"{exports}/link/new/a.csv"), owner="carol")
    assert not (exports.parent / "new").exists()


@pytest.mark.parametrize("value", ["", "ftp://host/a", "postgresql://host", "postgresql://me:a/b@host/shop"])
def test_invalid_allowed_output_is_rejected(value: str) -> None:
    with pytest.raises(ValueError, match="a directory"):
        parse_allowed_output(value)


async def test_nothing_is_allowed_by_default_and_never_the_data_directory(tmp_path: Path, exports: Path) -> None:
    async with running_api(tmp_path) as api:
        assert "--allow-output" in (await add(api.operator, exports / "a.csv")).body["error"]["message"]
    with pytest.raises(ConfigurationError, match="contains the root's data directory"):
        async with running_api(tmp_path, **allowing(tmp_path)):
            pass
