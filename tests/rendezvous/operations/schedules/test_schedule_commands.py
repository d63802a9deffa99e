"""Tests of ``swarm schedule`` against a real API server."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import pytest
import pytest_asyncio

from harness.api import ApiHarness, running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.apps.crawler.ledger.field_stats import KeepFields, StoredWarning
from swarm.cli.base import run
from swarm.cli.commands import cli
from swarm.wire import FieldWarning, encode
from tests.command import CommandResult

Commands = Callable[..., Awaitable[CommandResult]]


@pytest_asyncio.fixture
async def stage(tmp_path: Path) -> AsyncIterator[ApiHarness]:
    async with running_api(tmp_path) as opened:
        yield opened


@pytest.fixture
def swarm(
    stage: ApiHarness, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> Commands:
    """Return a runner for ``swarm`` commands that is logged in as the operator."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("SWARM_URL", stage.url)
    monkeypatch.setenv("SWARM_KEY", stage.operator.key or "")

    async def call(*arguments: str) -> CommandResult:
        capsys.readouterr()
        code = await asyncio.to_thread(run, cli, arguments, program="swarm")
        captured = capsys.readouterr()
        return CommandResult(code=code, out=captured.out, err=captured.err)

    return call


@pytest.mark.slow
@pytest.mark.asyncio
async def test_long_url_list_runs_as_one_job(swarm: Commands, stage: ApiHarness) -> None:
    urls = [f"https://shop.example/{number}" for number in range(1_200)]
    added = await swarm("schedule", "add", "prices", "@daily", "--timezone", "UTC", "submit", *urls)
    assert (added.code, added.out[:16]) == (0, "prices: next run")
    assert " 00:00 UTC" in added.out

    job = (await swarm("schedule", "run", "prices")).out.strip()
    async with asyncio.timeout(TEST_TIMEOUT_S):
        while (view := (await stage.operator.get(f"/v1/jobs/{job}")).data)["total"] < 1_200:
            pass
    assert view["name"] == "prices"
    assert "1200 pending, still running" in (await swarm("schedule", "list")).out

    carol = await stage.requester("carol")
    task = {"kind": "noop", "urls": ["https://shop.example/"]}
    await carol.post("/v1/schedules", {"name": "prices", "cron": "@weekly", "submission": {"tasks": [task]}})
    assert "carol/prices" in (await swarm("schedule", "list")).out
    assert "@weekly" in (await swarm("schedule", "show", "carol/prices")).out


@pytest.mark.asyncio
async def test_list_shows_broken_fields_of_last_run(swarm: Commands, stage: ApiHarness) -> None:
    await swarm("schedule", "add", "shop", "0 6 * * 1", "submit", "https://shop.example/1", "-e", "price=.price::text")
    await swarm("schedule", "run", "shop")
    warning = encode(FieldWarning(field="price", message="price is missing", hint="swarm parse")).decode()
    stored = StoredWarning(job=1, field="price", warning=warning)
    await stage.server.ledger.call(KeepFields(after=0, through=0, warnings=(stored,)))

    assert "1 pending, still running; broken fields: price" in (await swarm("schedule", "list")).out
    assert "1 pending; broken fields: price" in (await swarm("ls")).out


@pytest.mark.asyncio
async def test_schedule_timing_and_job_can_be_changed(swarm: Commands) -> None:
    assert (await swarm("watch", "shop")).code == 1  # no job or schedule has this name
    await swarm("schedule", "add", "shop", "0 6 * * 1", "--timezone", "UTC", "crawl", "https://a.example/")
    early = await swarm("watch", "shop")
    assert "shop has not run yet" in early.err
    assert "swarm schedule run shop" in early.err
    assert " 07:30 CE" in (await swarm("schedule", "change", "shop", "--cron", "30 7 * * 1", "--timezone", "CET")).out
    assert (await swarm("schedule", "pause", "shop")).out == "shop is paused\n"
    await swarm("schedule", "change", "shop", "crawl", "https://b.example/", "-e", "title=h1::text")
    output = (await swarm("schedule", "show", "shop")).out
    for part in ("30 7 * * 1 CET", "paused", "https://b.example/", '"title":"h1::text"'):
        assert part in output
    assert "next run Mon" in (await swarm("schedule", "resume", "shop")).out
    assert (await swarm("schedule", "remove", "shop")).code == 0
    assert "no schedules yet" in (await swarm("schedule", "list")).err


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("job", "message"),
    [
        (["crawl", "https://a.example/", "--table", "shop"], "require --output"),
        (["submit", "https://a.example/", "--wait"], "swarm schedule show shop"),
        (["crawl", "https://a.example/", "--rate", "5"], "whose operator controls"),
        (["crawl", "https://a.example/", "--scop", "page"], "--scope"),
        (["watch"], "watch cannot be scheduled"),
        (["6", "*", "*", "1", "crawl", "https://a.example/"], "quote the cron expression"),
        ([], "crawl URL"),
    ],
)
async def test_invalid_schedule_is_rejected_with_hint(swarm: Commands, job: list[str], message: str) -> None:
    result = await swarm("schedule", "add", "shop", "@daily", *job)
    assert result.code == 2
    assert message in result.err
    bad_name = await swarm("schedule", "add", "my shop", "@daily", "crawl", "https://a.example/")
    assert "as in my-shop" in bad_name.err
    assert "no schedules yet" in (await swarm("schedule", "list")).err


@pytest.mark.asyncio
async def test_schedule_requires_login(swarm: Commands, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("SWARM_URL")
    monkeypatch.delenv("SWARM_KEY")
    monkeypatch.setenv("SWARM_PROFILE", "none")
    result = await swarm("schedule", "add", "shop", "@daily", "crawl", "https://a.example/")
    assert result.code == 2
    assert "schedules require a running root" in result.err
    assert "start one with 'swarm-root run'" in result.err

    job = ("crawl", "https://a.example/a%20b", "-e", "t=h1 text:", "--allow-private")
    command = r"swarm crawl https://a.example/a\%20b -e 't=h1 text:' --allow-private -o a.csv"
    for words in ((*job, "-o", "a.csv"), ("-o", "a.csv", *job)):
        assert (await swarm("schedule", "add", "shop", "@daily", *words)).err.endswith(f"crontab: {command}\n")
    assert (await swarm("schedule", "add", "shop", "@daily", "shop.toml")).err.endswith(": swarm run shop.toml\n")


@pytest.mark.asyncio
@pytest.mark.parametrize("words", [("run", "shop.toml"), ("shop.toml",)])
async def test_job_file_can_be_scheduled(swarm: Commands, words: tuple[str, ...], tmp_path: Path) -> None:
    text = 'urls = "https://a.example/"\nrate = 5\noutput = "a.csv"\nextract.title = "h1"'
    (tmp_path / "shop.toml").write_text(text)
    added = await swarm("schedule", "add", "shop", "@daily", *words, "-e", "price=.price")

    assert added.code == 0
    assert "ignoring rate" in added.err
    assert "ignoring output" in added.err
    assert '{"title":"h1","price":".price"}' in (await swarm("schedule", "show", "shop")).out
