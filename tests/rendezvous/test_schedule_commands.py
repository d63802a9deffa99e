"""``swarm schedule`` against a door."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import pytest
import pytest_asyncio

from rendezvous.ledger.jobs.field_stats import KeepFields, StoredWarning
from swarm.cli.base import run
from swarm.cli.swarm import cli
from swarm.wire import FieldWarning, encode
from tests.command import CommandResult
from tests.patience import TEST_TIMEOUT_S
from tests.rendezvous.api_harness import ApiHarness, running_api

Commands = Callable[..., Awaitable[CommandResult]]


@pytest_asyncio.fixture
async def stage(tmp_path: Path) -> AsyncIterator[ApiHarness]:
    async with running_api(tmp_path) as opened:
        yield opened


@pytest.fixture
def swarm(
    stage: ApiHarness, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> Commands:
    """The command line of somebody who is logged in to the door."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("SWARM_URL", stage.url)
    monkeypatch.setenv("SWARM_KEY", stage.operator.key or "")

    async def call(*arguments: str) -> CommandResult:
        capsys.readouterr()
        code = await asyncio.to_thread(run, cli, arguments, program="swarm")
        said = capsys.readouterr()
        return CommandResult(code=code, out=said.out, err=said.err)

    return call


@pytest.mark.asyncio
async def test_a_long_list_is_kept_whole_and_each_run_is_one_job(swarm: Commands, stage: ApiHarness) -> None:
    urls = [f"https://shop.example/{number}" for number in range(1_200)]
    added = await swarm("schedule", "add", "prices", "@daily", "--timezone", "UTC", "submit", *urls)
    assert (added.code, added.out[:16]) == (0, "prices: next run")
    assert " 00:00 UTC" in added.out

    job = (await swarm("schedule", "run", "prices")).out.strip()
    async with asyncio.timeout(TEST_TIMEOUT_S):
        while (view := (await stage.operator.get(f"/v1/jobs/{job}")).data)["total"] < 1_200:
            pass
    assert view["name"] == "prices"
    assert "1200 pending, still going" in (await swarm("schedule", "list")).out

    carol = await stage.requester("carol")
    task = {"kind": "noop", "urls": ["https://shop.example/"]}
    await carol.post("/v1/schedules", {"name": "prices", "cron": "@weekly", "submission": {"tasks": [task]}})
    assert "carol/prices" in (await swarm("schedule", "list")).out
    assert "@weekly" in (await swarm("schedule", "show", "carol/prices")).out


@pytest.mark.asyncio
async def test_the_list_names_the_fields_that_broke_in_the_last_run(swarm: Commands, stage: ApiHarness) -> None:
    await swarm("schedule", "add", "shop", "0 6 * * 1", "submit", "https://shop.example/1", "-e", "price=.price::text")
    await swarm("schedule", "run", "shop")
    warning = encode(FieldWarning(field="price", message="price is missing", hint="swarm parse")).decode()
    kept = StoredWarning(job=1, field="price", warning=warning)
    await stage.server.ledger.call(KeepFields(after=0, through=0, warnings=(kept,)))

    assert "1 pending, still going; broken fields: price" in (await swarm("schedule", "list")).out
    assert "1 pending; broken fields: price" in (await swarm("ls")).out


@pytest.mark.asyncio
async def test_a_schedule_gets_other_times_and_another_job(swarm: Commands) -> None:
    assert (await swarm("watch", "shop")).code == 1  # there is neither such a job nor such a schedule
    await swarm("schedule", "add", "shop", "0 6 * * 1", "--timezone", "UTC", "crawl", "https://a.example/")
    early = await swarm("watch", "shop")
    assert "shop hasn't run yet" in early.err
    assert "swarm schedule run shop" in early.err
    assert " 07:30 CE" in (await swarm("schedule", "change", "shop", "--cron", "30 7 * * 1", "--timezone", "CET")).out
    assert (await swarm("schedule", "pause", "shop")).out == "shop is paused\n"
    await swarm("schedule", "change", "shop", "crawl", "https://b.example/", "-e", "title=h1::text")
    shown = (await swarm("schedule", "show", "shop")).out
    for part in ("30 7 * * 1 CET", "paused", "https://b.example/", '"title":"h1::text"'):
        assert part in shown
    assert "next run Mon" in (await swarm("schedule", "resume", "shop")).out
    assert (await swarm("schedule", "remove", "shop")).code == 0
    assert "no schedules yet" in (await swarm("schedule", "list")).err


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("job", "said"),
    [
        (["crawl", "https://a.example/", "-o", "a.csv"], "swarm results shop --follow -o FILE"),
        (["submit", "https://a.example/", "--wait"], "swarm results shop --follow -o FILE"),
        (["crawl", "https://a.example/", "--rate", "5"], "for the operator"),
        (["crawl", "https://a.example/", "--scop", "page"], "--scope"),
        (["watch"], "watch can't be scheduled"),
        (["6", "*", "*", "1", "crawl", "https://a.example/"], "a cron line stands in quotes"),
        ([], "crawl URL"),
    ],
)
async def test_what_makes_no_sense_for_a_schedule_is_told_with_what_to_do(
    swarm: Commands, job: list[str], said: str
) -> None:
    refused = await swarm("schedule", "add", "shop", "@daily", *job)
    assert refused.code == 2
    assert said in refused.err
    named = await swarm("schedule", "add", "my shop", "@daily", "crawl", "https://a.example/")
    assert "such as my-shop" in named.err
    assert "no schedules yet" in (await swarm("schedule", "list")).err


@pytest.mark.asyncio
async def test_without_a_swarm_that_stays_it_says_what_takes_one(
    swarm: Commands, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("SWARM_URL")
    monkeypatch.delenv("SWARM_KEY")
    monkeypatch.setenv("SWARM_PROFILE", "none")
    refused = await swarm("schedule", "add", "shop", "@daily", "crawl", "https://a.example/")
    assert refused.code == 2
    assert "a swarm that runs when nobody is there" in refused.err
    assert "swarm-root run starts one" in refused.err
