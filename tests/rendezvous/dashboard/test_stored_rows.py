"""Tests of row pagination and downloads."""

from __future__ import annotations

import asyncio
import csv
import io
import json
from pathlib import Path
from typing import Any

import pytest

from harness.api import ApiHarness, Worker, running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.api import stored_results
from rendezvous.dashboard.stored_rows import RowCursor, read_rows, write_rows
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.ipfs.cid import raw_cid
from tests.process_state import Baseline


async def complete_task(stage: ApiHarness, worker: Worker, *rows: dict[str, Any], is_lost: bool = False) -> None:
    """Complete the worker's next task with these rows, and optionally delete them from the store."""
    (grant,) = (await worker.poll(want=1))["grants"]
    body = b"".join(json.dumps(row).encode() + b"\n" for row in rows)
    records = ContentRef(cid=raw_cid(body), size_bytes=len(body))
    await stage.server.store.put(records.cid, body)
    outcome = UrlOutcome(url=grant["task"]["urls"][0], status=200, records=records, record_count=len(rows))
    (result,) = (await worker.poll(done=[worker.done(grant, outcomes=(outcome,))]))["outcomes"]
    assert result["status"] == "completed"
    if is_lost:
        await stage.server.store.delete(records.cid)


async def create_job(stage: ApiHarness, *pages: int, lost: int | None = None) -> str:
    """Create a running job with the given row count per page. ``lost`` is the index of a page to delete."""
    alice, worker = await stage.requester("alice"), await stage.worker("bob")
    tasks = [{"kind": "noop", "urls": [f"http://h{number}.example/"]} for number in range(len(pages) + 1)]
    job = str((await alice.post("/v1/tasks", {"tasks": tasks})).data["job"])
    for number, count in enumerate(pages):
        rows = [{"name": f"=row {number}.{row}", "size": row} for row in range(count)]
        await complete_task(stage, worker, *rows, is_lost=number == lost)
    return job


async def test_pagination_returns_each_row_once(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        job = await create_job(stage, 2, 0, 5, 1)
        names: list[str] = []
        at: RowCursor | None = None
        while True:
            page = await read_rows(stage.server.ledger, stage.server.store, job, at=at, limit=3)
            assert len(page.rows) <= 3
            names += [row["name"] for row in page.rows]
            at = page.next
            if at is None:
                break

    assert names == [f"=row {name}" for name in ("0.0", "0.1", "2.0", "2.1", "2.2", "2.3", "2.4", "3.0")]


async def test_large_results_are_read_in_separate_batches(tmp_path: Path) -> None:
    sizes = [1, stored_results.BATCH_BYTES, 2, 3]
    async with running_api(tmp_path) as stage:
        alice, worker = await stage.requester("alice"), await stage.worker("bob")
        tasks = [{"kind": "noop", "urls": [f"http://h{size}.example/"]} for size in sizes]
        job = (await alice.post("/v1/tasks", {"tasks": tasks})).data["job"]
        for size in sizes:
            half = "x" * (size // 2)
            await complete_task(stage, worker, {"text": half}, {"text": half})
        results = stored_results.read_results(stage.server.ledger, stage.server.store, job)
        batches = [[len(result.records[0]["text"]) for result in batch] async for batch in results]

    assert batches == [[0, stored_results.BATCH_BYTES // 2], [1, 1]]


async def test_lost_result_is_reported_with_remaining_rows(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        job = await create_job(stage, 1, 1, 1, lost=1)
        page = await read_rows(stage.server.ledger, stage.server.store, job, at=None, limit=10)

    assert len(page.rows) == 2
    (problem,) = page.problems
    assert problem.startswith("http://h1.example/: ")


@pytest.mark.parametrize("shape", ["csv", "jsonl", "parquet"])
async def test_download_contains_all_rows(shape: str, tmp_path: Path) -> None:
    chunks: list[bytes] = []

    async def send(chunk: bytes) -> None:
        chunks.append(chunk)

    async with running_api(tmp_path) as stage:
        job = await create_job(stage, 2, 3)
        await write_rows(stage.server.ledger, stage.server.store, job, shape=shape, send=send)

    file = b"".join(chunks)
    if shape == "csv":
        rows = list(csv.DictReader(io.StringIO(file.decode(), newline="")))
        assert [row["name"] for row in rows] == [f"'=row {name}" for name in ("0.0", "0.1", "1.0", "1.1", "1.2")]
    elif shape == "jsonl":
        assert [json.loads(line)["size"] for line in file.splitlines()] == [0, 1, 0, 1, 2]
    else:
        assert file.startswith(b"PAR1")


@pytest.mark.slow
async def test_cancellation_does_not_wait_for_slow_client(tmp_path: Path) -> None:
    baseline = Baseline()
    is_sending = asyncio.Event()

    async def send(_chunk: bytes) -> None:
        is_sending.set()
        await asyncio.Event().wait()

    async with running_api(tmp_path) as stage:
        job = await create_job(stage, 2)
        writing = asyncio.create_task(
            write_rows(stage.server.ledger, stage.server.store, job, shape="jsonl", send=send)
        )
        async with asyncio.timeout(TEST_TIMEOUT_S):
            await is_sending.wait()
            writing.cancel()
            while baseline.list_new_threads("download"):  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        with pytest.raises(asyncio.CancelledError):
            await writing


async def test_client_disconnect_stops_download(tmp_path: Path) -> None:
    async def send(_chunk: bytes) -> None:
        raise ConnectionResetError("gone")

    async with running_api(tmp_path) as stage:
        job = await create_job(stage, 2)
        with pytest.raises(ConnectionResetError):
            await write_rows(stage.server.ledger, stage.server.store, job, shape="jsonl", send=send)
