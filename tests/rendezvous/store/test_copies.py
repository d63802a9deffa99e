"""Tests for copying inline manifests to the operator's Kubo."""

from __future__ import annotations

import asyncio
import contextlib
import json
import sqlite3
from collections.abc import AsyncIterator, Callable, Collection
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from harness.api import ApiHarness, Worker, running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.ledger.db.counters import COUNTER_GAP
from rendezvous.store import copies
from rendezvous.store.copies import copy_manifests, wake_on_completion
from rendezvous.store.directory import DirectoryStore
from rendezvous.wiring import new_trusted_invite
from swarm.errors import IpfsUnreachable
from swarm.ipfs.blocks import BlockStore
from swarm.ipfs.cid import raw_cid
from swarm.model import Cid

KUBO = "12D3KooWQYhTNQdmr3ArTeUHRYzFg94BKyTkoWBDWez9kSCVe2Xo"


class FlakyStore(DirectoryStore):
    """A store that records its writes and can simulate an outage."""

    def __init__(self, path: Path) -> None:
        super().__init__(BlockStore(path, max_bytes=None))
        self.is_down = False
        self.puts: list[Cid] = []

    async def put_many(self, blocks: Collection[tuple[Cid, bytes]]) -> None:
        if self.is_down:
            raise IpfsUnreachable("/ip4/127.0.0.1/tcp/5001", "connection refused")
        await super().put_many(blocks)
        self.puts += [cid for cid, _ in blocks]


@contextlib.asynccontextmanager
async def copying(api: ApiHarness, store: FlakyStore, file: Path, *, kubo: str = KUBO) -> AsyncIterator[None]:
    woken = asyncio.Event()
    with wake_on_completion(api.server.ledger, woken):
        job = asyncio.create_task(copy_manifests(api.server.ledger, store, woken, file=file, kubo=kubo))
        try:
            yield
        finally:
            job.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await job


async def complete(api: ApiHarness, worker: Worker, number: int) -> list[Cid]:
    """Complete tasks with inline manifests, and return their CIDs."""
    requester = await api.requester("alice")
    await api.submit(requester, number)
    grants = (await worker.poll(want=number, free=number))["grants"]
    done = [worker.done(grant) for grant in grants]
    response = await worker.poll(done=done)
    assert [item.get("error") for item in response["outcomes"]] == [None] * number
    return [item["cid"] for item in done]


async def eventually(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(TEST_TIMEOUT_S):
        while not condition():  # noqa: ASYNC110 - it happens in a thread and a file
            await asyncio.sleep(0.01)


@pytest.fixture(autouse=True)
def _fast(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copies, "PAUSE_S", 0.0)
    monkeypatch.setattr(copies, "FIRST_RETRY_S", 0.01)
    monkeypatch.setattr(copies, "MAX_RETRY_S", 0.01)


async def test_existing_and_new_manifests_are_copied(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        worker, store = await api.worker("bob"), FlakyStore(tmp_path / "kubo")
        before = await complete(api, worker, 3)
        async with copying(api, store, tmp_path / "copies.json"):
            await eventually(lambda: len(store.puts) == 3)
            after = await complete(api, worker, 2)
            await eventually(lambda: len(store.puts) == 5)

        assert set(store.puts) == {*before, *after}
        for cid in store.puts:
            body = await store.get(cid)
            assert body is not None
            assert raw_cid(body) == cid


async def test_store_outage_does_not_block_polls_and_is_caught_up(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        worker, store = await api.worker("bob"), FlakyStore(tmp_path / "kubo")
        store.is_down = True
        with capture_logs() as logs:
            async with copying(api, store, tmp_path / "copies.json"):
                cids = await complete(api, worker, 4)
                await eventually(lambda: any(line["event"] == "manifest_copies_wait" for line in logs))
                cids += await complete(api, worker, 1)
                store.is_down = False
                await eventually(lambda: set(store.puts) == set(cids))
                await eventually(lambda: any(line["event"] == "manifest_copies_resumed" for line in logs))

        assert len([line for line in logs if line["event"] == "manifest_copies_wait"]) == 1


async def test_copying_resumes_from_checkpoint(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copies, "REWIND_EVENTS", 0)
    file = tmp_path / "copies.json"
    async with running_api(tmp_path) as api:
        worker, store = await api.worker("bob"), FlakyStore(tmp_path / "kubo")
        async with copying(api, store, file):
            first = await complete(api, worker, 2)
            last = await api.server.ledger.read(lambda reader: reader.last_event_id())
            await eventually(lambda: file.exists() and json.loads(file.read_text())["event"] == last)
        second = await complete(api, worker, 2)
        async with copying(api, store, file):
            await eventually(lambda: len(store.puts) == 4)

        assert set(store.puts[:2]) == set(first)
        assert set(store.puts[2:]) == set(second)


async def test_copying_crosses_the_event_ids_that_a_restore_skips(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(copies, "WINDOW_EVENTS", 4)
    async with running_api(tmp_path) as api:
        cids = await complete(api, await api.worker("bob"), 3)
    with contextlib.closing(sqlite3.connect(tmp_path / "root/ledger.sqlite")) as ledger, ledger:
        ledger.execute("UPDATE counters SET value = value + ? WHERE name = 'event'", (COUNTER_GAP,))

    async with running_api(tmp_path) as api:
        cids += await complete(api, await api.worker("carol"), 3)
        store = FlakyStore(tmp_path / "kubo")
        async with copying(api, store, tmp_path / "copies.json"):
            await eventually(lambda: set(store.puts) == set(cids))


@pytest.mark.parametrize("checkpoint", [None, b"nonsense", b'{"kubo": "another", "event": 1000000}'])
async def test_unusable_checkpoint_copies_everything(tmp_path: Path, checkpoint: bytes | None) -> None:
    file = tmp_path / "copies.json"
    if checkpoint is not None:
        file.write_bytes(checkpoint)
        file.chmod(0o600)
    async with running_api(tmp_path) as api:
        worker, store = await api.worker("bob"), FlakyStore(tmp_path / "kubo")
        cids = await complete(api, worker, 3)
        async with copying(api, store, file):
            await eventually(lambda: set(store.puts) == set(cids))


async def test_corrupt_manifest_does_not_block_others(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_api(tmp_path) as api:
        worker, store = await api.worker("bob"), FlakyStore(tmp_path / "kubo")
        cids = await complete(api, worker, 2)

        class CorruptLedger:
            async def read(self, query: Callable[..., object]) -> object:
                result = await api.server.ledger.read(query)  # type: ignore[arg-type]
                return [(cids[0], b"rotten"), *result] if isinstance(result, list) else result

            subscribe = api.server.ledger.subscribe

        job = asyncio.create_task(
            copy_manifests(CorruptLedger(), store, asyncio.Event(), file=tmp_path / "copies.json", kubo=KUBO)  # type: ignore[arg-type]
        )
        await eventually(lambda: set(store.puts) == set(cids))
        job.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await job


async def test_manifests_of_private_jobs_are_not_copied(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        secret, invite = new_trusted_invite(expires_in_s=60)
        await api.server.ledger.call(invite)
        worker, store = await api.worker("bob", invite=secret), FlakyStore(tmp_path / "kubo")
        await api.operator.post("/v1/tasks", {"tasks": [{"kind": "noop"}], "trusted_only": True})
        (grant,) = (await worker.poll(want=1))["grants"]
        assert "error" not in (await worker.poll(done=[worker.done(grant)]))["outcomes"][0]
        public = await complete(api, worker, 1)

        async with copying(api, store, tmp_path / "copies.json"):
            await eventually(lambda: public[0] in store.puts)

    assert store.puts == public
