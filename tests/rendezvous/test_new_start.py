"""Tests of a root that finds its keys and blocks beside a missing or empty ledger."""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner

from harness.api import ApiHarness, running_api
from rendezvous.commands.access import confirm_access
from rendezvous.store.collect import collect_from
from swarm.errors import ConfigurationError
from swarm.ipfs.cid import raw_cid

pytestmark = pytest.mark.slow

PAGE = b"<h1>Tea</h1>"


async def store_page(tmp_path: Path) -> Path:
    """Run a root that stores a block, and return its ledger's file."""
    async with running_api(tmp_path) as api:
        await api.server.store.put_many([(raw_cid(PAGE), PAGE)])
    return tmp_path / "root" / "ledger.sqlite"


async def collect(api: ApiHarness) -> int:
    count, _ = await collect_from(api.server.store, api.server.ledger.reader, min_age_s=-10.0)
    return count


async def list_alerts(api: ApiHarness) -> list[str]:
    return [alert["code"] for alert in (await api.operator.get("/v1/status")).data.get("alerts", ())]


async def test_no_block_is_collected_until_the_new_start_is_confirmed(tmp_path: Path, database: str) -> None:
    ledger = await store_page(tmp_path)
    location = {}
    if database.startswith("postgresql"):
        ledger.unlink()
        location = {"ledger": database}
    else:
        ledger.write_bytes(b"")
    for _ in range(2):  # neither a job nor a restart ends the protection
        async with running_api(tmp_path, **location) as api:
            await api.submit(api.operator)
            assert await list_alerts(api) == ["ledger_lost"]
            with pytest.raises(ConfigurationError, match="the ledger was missing or empty"):
                await collect(api)
            assert await api.server.store.get(raw_cid(PAGE)) == PAGE

    arguments = ["--yes", "--data", str(ledger.parent), *(f"--{name}={value}" for name, value in location.items())]
    result = await asyncio.to_thread(CliRunner().invoke, confirm_access, arguments)
    assert "confirmed the new start" in result.output
    async with running_api(tmp_path, **location) as api:
        assert (await list_alerts(api), await collect(api)) == ([], 1)


async def test_the_old_ledger_needs_no_confirmation(tmp_path: Path) -> None:
    ledger = await store_page(tmp_path)
    shutil.move(ledger, tmp_path / "old")
    async with running_api(tmp_path) as api:
        await api.submit(api.operator)
        assert await list_alerts(api) == ["ledger_lost"]
    shutil.move(tmp_path / "old", ledger)
    async with running_api(tmp_path) as api:
        assert (await list_alerts(api), await collect(api)) == ([], 1)
