"""Inputs, from their upload to their deletion, and who may read them."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import os
import random
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import httpx
import msgspec
import pytest
import trio

from harness.api import HELLO, ApiHarness, Caller, running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.ledger.jobs.inputs import AddInputBlocks, InputBlock
from rendezvous.ledger.state.storage_limits import SetStorageLimit
from rendezvous.store.collect import collect_from
from rendezvous.store.private_blocks import TransientBlocks, open_private_blocks
from swarm.client import Client
from swarm.content.call_values import InputFile
from swarm.content.calls import ArgumentPart, Call, link_parts
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.errors import ApiError, ConfigurationError, UnsupportedValue
from swarm.executors.base import Execution, Tools
from swarm.ipfs.blocks import BlockStore
from swarm.ipfs.car import encode_car
from swarm.ipfs.cid import LEAF_BYTES, build, raw_cid
from swarm.protocol.inputs import MAX_INPUT_BYTES, Permit, is_valid_permit
from swarm.protocol.signing import peer_id_from_seed
from swarm.system.process.retention import KEPT_S, measure_tree
from swarm.wire import Hello, NewTask, TaskBody
from swarm.worker.inputs.blocks import list_leaves
from tests.rendezvous.test_tasks_without_urls import run_with_worker

DATA = random.Random(1).randbytes(4 * LEAF_BYTES + 5)
DAG = build(DATA)
LEAF = raw_cid(DATA[:LEAF_BYTES])
REF = ContentRef(DAG.root, len(DATA))


class Recorder(httpx.HTTPTransport):
    """A transport that lists the sizes of the requests for inputs, and calls a function before each."""

    def __init__(self, before: Callable[[httpx.Request], None] = lambda _: None) -> None:
        super().__init__()
        self.sizes: list[int] = []
        self._before = before

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        if "/inputs/" in request.url.path:
            self.sizes.append(len(request.content))
            self._before(request)
        return super().handle_request(request)


async def upload(caller: Caller, job: str, source: Path | bytes, transport: Recorder | None = None) -> ContentRef:
    with Client(caller.url, caller.key or "", transport=transport, sleep=lambda _: None) as client:
        return await asyncio.to_thread(client.upload_input, job, source)


async def open_job(caller: Caller) -> str:
    return str((await caller.post("/v1/jobs")).data["id"])


def build_task(ref: ContentRef, number: int = 0) -> NewTask:
    call = Call(function="f", number=number, arguments="", files=(InputFile(ref.cid, ref.size_bytes, "model.bin"),))
    return NewTask(kind="noop", spec=msgspec.to_builtins(call), urls=(f"http://h{number}.example/",))


async def submit(caller: Caller, job: str, task: NewTask) -> str:
    return str((await caller.post("/v1/tasks", {"job": job, "tasks": [task]})).data["tasks"][0]["id"])


def list_stored(api: ApiHarness) -> set[str]:
    return set(api.server.ledger.reader.iter_stored_inputs())


async def test_only_the_holder_of_a_task_that_needs_an_input_reads_it(tmp_path: Path, database: str) -> None:
    async with running_api(tmp_path, ledger=database) as api:
        carol, alice, bob = await api.requester("carol"), await api.worker("alice"), await api.worker("bob")
        job = await open_job(carol)
        assert await upload(carol, job, DATA) == REF
        other = await upload(carol, job, b"another input")
        task = await submit(carol, job, build_task(REF))
        path = f"/v1/tasks/{task}/inputs/{REF.cid}"
        assert (await alice.get(f"{path}/permit")).code == "invalid_assignee"

        (grant,) = (await alice.poll(want=1))["grants"]
        for cid, block in DAG.blocks.items():
            assert (await alice.get(f"{path}/blocks/{cid}")).body == block
        permit = msgspec.convert((await alice.get(f"{path}/permit")).data, Permit)
        assert permit.input == REF.cid
        key_id = api.server.publisher.key_id
        assert is_valid_permit(permit, peer_id_from_seed(alice.seed), key_id=key_id, now=permit.expires_at - 1)

        assert (await bob.get(f"{path}/blocks/{LEAF}")).code == "invalid_assignee"
        assert (await carol.get(f"{path}/blocks/{LEAF}")).code == "forbidden"
        assert (await alice.get(f"{path}/blocks/{other.cid}")).code == "not_found"
        assert (await alice.get(f"/v1/tasks/{task}/inputs/{other.cid}/blocks/{other.cid}")).code == "not_found"
        await alice.poll(done=[alice.done(grant)])
        assert (await alice.get(f"{path}/blocks/{LEAF}")).code == "invalid_assignee"


async def test_small_inputs_are_encrypted_counted_and_sent_with_grants(tmp_path: Path, database: str) -> None:
    values = [DATA[:20_000], DATA[:30_000], DATA[:100_000]]
    blocks = {raw_cid(value): value for value in values}
    body = b"".join(encode_car(blocks.items()))
    numbers = itertools.count()

    async def list_attached(caller: Caller, job: str) -> list[bytes]:
        for cid, value in blocks.items():
            call = Call(function="m.f", number=next(numbers), arguments=ContentRef(cid, len(value)))
            await submit(caller, job, NewTask(kind="fn.m.f", spec=msgspec.to_builtins(call)))
        worker = await api.worker(f"worker-{next(numbers)}")
        hello = msgspec.structs.replace(msgspec.convert(HELLO, Hello), kinds={"fn.m.f": "1"})
        poll = worker.build_poll(want=3, hello=hello)
        first, repeated = [(await worker.post("/v1/turns", poll)).data["grants"] for _ in range(2)]
        assert [grant["task"].get("arguments") for grant in repeated] == [None] * 3
        tasks = [msgspec.convert(grant["task"], TaskBody) for grant in first]
        for task, cid in zip(tasks, blocks, strict=True):
            reply = await worker.get(f"/v1/tasks/{task.id}/inputs/{cid}/blocks/{cid}")
            assert (reply.body == blocks[cid]) is (caller is carol)
        return [block for task in tasks for block in task.arguments.values()]

    async with running_api(tmp_path, ledger=database) as api:
        carol, dave = await api.requester("carol"), await api.requester("dave")
        await api.server.ledger.call(SetStorageLimit(owner="carol", limit_bytes=160_000))
        job = await open_job(carol)
        path = f"/v1/jobs/{job}/small-inputs"
        assert (await dave.post(path, body)).code == "not_found"
        for _ in range(2):  # a repeated request counts once
            assert (await carol.post(path, body)).status == 200
        more = b"".join(encode_car(build(DATA[:15_000]).blocks.items()))
        assert (await carol.post(path, more)).code == "storage_limit_exceeded"
        assert (await carol.post(path, b"".join(encode_car([(REF.cid, DAG.blocks[REF.cid])])))).code == "bad_request"
        assert await api.server.store.get_many(blocks) == {}
        own = f"/v1/jobs/{job}/inputs/{raw_cid(values[2])}"
        assert (await carol.get(own)).body == values[2]
        assert (await dave.get(own)).code == "not_found"
        assert (await (await api.worker("alice")).get(own)).code == "forbidden"
        assert (await dave.get(own.replace(job, await open_job(dave)))).code == "not_found"

        for _ in range(2):  # from memory, and then from the store
            assert await list_attached(carol, job) == values[:2]
        assert await list_attached(dave, await open_job(dave)) == []


async def test_arguments_in_parts_can_be_read_as_one_file(tmp_path: Path, database) -> None:
    head = b"the other arguments"
    parts = (ArgumentPart(ContentRef(raw_cid(head), len(head))), ArgumentPart(REF, is_cached=True))
    whole, nodes = link_parts(parts)
    body = b"".join(encode_car([(raw_cid(head), head), *nodes.items()]))
    call = Call(function="m.f", number=0, arguments=whole, parts=parts)
    async with running_api(tmp_path, ledger=database) as api:
        carol, alice = await api.requester("carol"), await api.worker("alice")
        await api.server.ledger.call(SetStorageLimit(owner="carol", limit_bytes=len(DATA) + 1_000))
        job = await open_job(carol)
        assert (await carol.post(f"/v1/jobs/{job}/small-inputs", body)).code == "bad_request"
        await upload(carol, job, DATA)
        assert (await carol.post(f"/v1/jobs/{job}/small-inputs", body)).status == 200
        await submit(carol, job, NewTask(kind="fn.m.f", spec=msgspec.to_builtins(call)))
        hello = msgspec.structs.replace(msgspec.convert(HELLO, Hello), kinds={"fn.m.f": "1"})
        (grant,) = (await alice.post("/v1/turns", alice.build_poll(want=1, hello=hello))).data["grants"]

        async def fetch(cid):
            return (await alice.get(f"/v1/tasks/{grant['task']['id']}/inputs/{whole.cid}/blocks/{cid}")).body

        assert b"".join([await fetch(cid) for cid in await list_leaves(whole, fetch)]) == head + DATA


async def test_knowing_the_cids_of_an_input_does_not_reveal_it(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol, dave, alice = await api.requester("carol"), await api.requester("dave"), await api.worker("alice")
        carols, daves = await open_job(carol), await open_job(dave)
        await upload(carol, carols, DATA)

        # Every other route, and Kubo, serves what the store has.
        assert await api.server.store.get_many(DAG.blocks) == {}
        stored = await api.server.store.get_many(list_stored(api))
        assert len(stored) == len(DAG.blocks)
        assert not any(
            block[:16] in sealed for block in DAG.blocks.values() if len(block) > 16 for sealed in stored.values()
        )
        assert (await dave.get(f"/v1/content/{LEAF}")).code == "not_found"
        assert (await dave.post("/v1/contents", {"cids": list(DAG.blocks)})).body == b""

        path, cids = f"/v1/jobs/{daves}/inputs/{REF.cid}", {"cids": list(DAG.blocks)}
        assert (await dave.post(f"{path}/reuse", cids)).data == cids
        assert (await dave.post(f"/v1/jobs/{carols}/inputs/{REF.cid}/reuse", cids)).code == "not_found"
        assert (await dave.post(path, b"".join(encode_car([(REF.cid, DAG.blocks[REF.cid])])))).code == "bad_request"
        assert (await dave.post(path, b"".join(encode_car([(REF.cid, b"forged")])))).status == 400
        assert (await dave.post(path, b"".join(encode_car([(raw_cid(b"own"), b"own")])))).status == 200
        task = await submit(dave, daves, build_task(REF))
        await alice.poll(want=1)
        assert (await alice.get(f"/v1/tasks/{task}/inputs/{REF.cid}/permit")).code == "not_found"
        assert (await alice.get(f"/v1/tasks/{task}/inputs/{REF.cid}/blocks/{LEAF}")).code == "not_found"


@pytest.mark.slow
async def test_input_is_stored_once_and_kept_until_its_last_job_is_deleted(tmp_path: Path, database: str) -> None:
    async with running_api(tmp_path, ledger=database) as api:
        carol, store = await api.requester("carol"), api.server.store
        first, second = await open_job(carol), await open_job(carol)
        await upload(carol, first, DATA)
        stored, recorder = list_stored(api), Recorder()
        await upload(carol, second, DATA, recorder)
        assert sum(recorder.sizes) < 2_000
        assert list_stored(api) == stored

        for job, expected in ((first, stored), (second, set())):
            await carol.post(f"/v1/jobs/{job}/close")
            assert (await carol.call("DELETE", f"/v1/jobs/{job}")).status == 200
            await collect_from(store, api.server.ledger.reader, min_age_s=0.0)
            assert set(await store.get_many(stored)) == expected


async def test_upload_replaces_blocks_that_the_store_has_lost(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        job = await open_job(api.operator)
        await upload(api.operator, job, DATA)
        lost = api.server.ledger.reader.find_uploaded_blocks(api.server.ledger.reader.find_job_owner(job) or "", [LEAF])
        await api.server.store.delete(lost[LEAF].stored)
        recorder = Recorder()
        await upload(api.operator, job, DATA, recorder)
        assert sum(recorder.sizes) // LEAF_BYTES == 1
        assert await api.server.store.get(lost[LEAF].stored) is not None


@pytest.mark.parametrize("size_bytes", [0, 20_000, 3 * LEAF_BYTES])
async def test_small_input_takes_one_request(tmp_path: Path, size_bytes: int) -> None:
    async with running_api(tmp_path) as api:
        recorder = Recorder()
        ref = await upload(api.operator, await open_job(api.operator), DATA[:size_bytes], recorder)
        assert ref == ContentRef(build(DATA[:size_bytes]).root, size_bytes)
        assert len(recorder.sizes) == 1


@pytest.mark.slow
async def test_input_that_does_not_fit_takes_no_space(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarm.client.inputs.MAX_CONTENTS_PER_CALL", 2)
    async with running_api(tmp_path, max_disk=6 * LEAF_BYTES) as api:
        job = await open_job(api.operator)
        with pytest.raises(ApiError, match="no room for this input") as caught:
            await upload(api.operator, job, random.Random(2).randbytes(7 * LEAF_BYTES))
        assert (caught.value.code, list_stored(api)) == ("store_full", set())
        for _ in range(2):  # the second upload needs no space
            assert await upload(api.operator, job, DATA) == REF


async def test_upload_continues_after_a_lost_connection(tmp_path: Path) -> None:
    def disconnect(_: httpx.Request) -> None:
        if len(recorder.sizes) in (3, 4):
            raise httpx.ConnectError("the root is restarting")

    async with running_api(tmp_path) as api:
        recorder = Recorder(disconnect)
        assert await upload(api.operator, await open_job(api.operator), DATA, recorder) == REF
        assert [size // LEAF_BYTES for size in recorder.sizes] == [0, 3, 1, 1, 1]


@pytest.mark.slow
async def test_unusable_files_are_rejected(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        job, path = await open_job(api.operator), tmp_path / "model.bin"
        with pytest.raises(UnsupportedValue, match="not a regular file"):
            await upload(api.operator, job, Path(os.devnull))
        with path.open("wb") as file:
            file.truncate(MAX_INPUT_BYTES + 1)
        with pytest.raises(UnsupportedValue, match="the limit for an input is 8,000,000,000"):
            await upload(api.operator, job, path)

        def change(_: httpx.Request) -> None:
            path.write_bytes(DATA[:-1] + b"!")

        path.write_bytes(DATA)
        with pytest.raises(ConfigurationError, match="changed while it was being uploaded"):
            await upload(api.operator, job, path, Recorder(change))


class ReadInput:
    version = "1"

    async def run(self, task: TaskBody, tools: Tools) -> Execution:
        (ref,) = msgspec.convert(task.spec, Call).inputs
        async with tools.open_input(ref, "model.bin") as path:
            body = json.dumps({"name": path.name, "cid": build(path.read_bytes()).root}).encode()
        return Execution(outcomes=(UrlOutcome(url="", records=await tools.store(body), record_count=1),))


@pytest.mark.slow
async def test_worker_opens_an_input_only_for_the_job_that_uploaded_it(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol, dave = await api.requester("carol"), await api.requester("dave")

        def run_call(caller: Caller, *, uploads: bool) -> Any:
            with Client(api.url, caller.key or "") as client:
                job = client.open_job()
                if uploads:
                    client.upload_input(job, DATA)
                client.submit([msgspec.structs.replace(build_task(REF), kind="read", urls=())], job=job)
                client.close_job(job)
                (result,) = client.as_completed(job)
                return result

        def request() -> None:
            assert run_call(carol, uploads=True).records == ({"name": "model.bin", "cid": REF.cid},)
            assert run_call(dave, uploads=False).reason == "input_unavailable"  # although the worker has cached it

        async with asyncio.timeout(TEST_TIMEOUT_S):
            await asyncio.to_thread(
                trio.run, run_with_worker, api.url, tmp_path / "worker", {"read": ReadInput()}, request
            )


async def list_missing(caller: Caller, leaf: str) -> list[str]:
    path = f"/v1/jobs/{await open_job(caller)}/inputs/{REF.cid}/reuse"
    return (await caller.post(path, {"cids": [leaf]})).data["cids"]


async def download_leaf(api: ApiHarness, caller: Caller, number: int = 0):
    """Upload ``DATA`` for a new task, and return the response to a worker's request for its first leaf."""
    job = await open_job(caller)
    task = await submit(caller, job, build_task(await upload(caller, job, DATA), number))
    worker = await api.worker(f"worker-{number}")
    await worker.poll(want=1)
    return await worker.get(f"/v1/tasks/{task}/inputs/{REF.cid}/blocks/{LEAF}")


@pytest.mark.slow
async def test_a_private_root_keeps_only_the_inputs_that_take_several_requests(tmp_path: Path) -> None:
    async def check_readable(data: bytes, number: int) -> None:
        job = await open_job(carol)
        ref = await upload(carol, job, data)
        path = f"/v1/tasks/{await submit(carol, job, build_task(ref, number))}/inputs/{ref.cid}/blocks"
        worker = await api.worker(f"worker-{number}")
        assert (await worker.get(f"{path}/{LEAF}")).code == "invalid_assignee"
        await worker.poll(want=1)
        for cid, block in [*build(data).blocks.items()] * 2:  # from memory, and then from the disk
            assert (await worker.get(f"{path}/{cid}")).body == block

    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        with open_private_blocks(tmp_path / "inputs") as api.server.inputs.private:
            await check_readable(DATA[:4_000_000], 0)
            assert await list_missing(carol, LEAF) == []
        assert not (tmp_path / "inputs/transient.partial").exists()
        with open_private_blocks(tmp_path / "inputs") as api.server.inputs.private:
            assert await list_missing(carol, LEAF) == [LEAF]
            await check_readable(DATA, 1)  # the ledger still lists its first leaves
            await upload(carol, await open_job(carol), DATA[:1_500_000])
        with open_private_blocks(tmp_path / "inputs") as api.server.inputs.private:
            assert await list_missing(carol, LEAF) == []
            await check_readable(DATA, 2)
        assert await api.server.store.get_many([*list_stored(api), *DAG.blocks]) == {}  # hosts can read the store


async def test_no_other_job_depends_on_the_inputs_that_end_with_a_program(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        job = await open_job(carol)
        blocks = api.server.inputs.transient[job] = TransientBlocks(tempfile.TemporaryFile(buffering=0))  # noqa: SIM115
        with contextlib.closing(blocks):
            await upload(carol, job, DATA[:4_000_000])
            assert blocks.read(LEAF) == DATA[:LEAF_BYTES]
            assert list_stored(api) == set()
            assert await list_missing(carol, LEAF) == [LEAF]
            await upload(carol, await open_job(carol), DATA)
        assert (await download_leaf(api, carol)).body == DATA[:LEAF_BYTES]


async def test_a_private_root_reuses_the_encrypted_inputs_of_an_earlier_release(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        await upload(carol, await open_job(carol), DATA)
        with open_private_blocks(tmp_path / "inputs") as api.server.inputs.private:
            assert await list_missing(carol, LEAF) == []
            assert (await download_leaf(api, carol)).body == DATA[:LEAF_BYTES]


async def test_a_private_root_asks_again_for_blocks_that_0_6_0_recorded_under_other_names(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        blocks = {cid: InputBlock(raw_cid(cid.encode()), len(data)) for cid, data in DAG.blocks.items()}
        await api.server.ledger.call(AddInputBlocks(job=await open_job(carol), input=DAG.root, blocks=blocks))
        with open_private_blocks(tmp_path / "inputs") as api.server.inputs.private:
            api.server.inputs.private.add_kept(DAG.blocks.items())
            assert await list_missing(carol, LEAF) == [LEAF]
            await upload(carol, await open_job(carol), DATA)
            assert (await download_leaf(api, carol)).body == DATA[:LEAF_BYTES]


def test_a_private_root_drops_the_inputs_that_it_has_not_used_for_a_week(tmp_path: Path) -> None:
    old = BlockStore(tmp_path, max_bytes=None, clock=lambda: time.time() - KEPT_S - 60)
    with contextlib.closing(old):
        old.put_many(DAG.blocks.items())
    with open_private_blocks(tmp_path) as blocks:
        assert blocks.list_missing([LEAF]) == []
    with open_private_blocks(tmp_path) as blocks:
        assert set(blocks.list_missing(list(DAG.blocks))) == DAG.blocks.keys() - {LEAF}
    assert measure_tree(tmp_path) < 2 * LEAF_BYTES


def test_a_private_root_starts_without_its_inputs_if_their_index_is_damaged(tmp_path: Path) -> None:
    (tmp_path / "index.sqlite").write_bytes(b"damaged" * 1000)
    with open_private_blocks(tmp_path) as blocks:
        blocks.add_kept(DAG.blocks.items())
        assert blocks.read(LEAF) == DATA[:LEAF_BYTES]


@pytest.mark.slow
async def test_a_private_root_drops_a_damaged_input_of_an_earlier_run(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        with open_private_blocks(tmp_path / "inputs") as api.server.inputs.private:
            assert (await download_leaf(api, carol)).body == DATA[:LEAF_BYTES]
        (pack,) = (tmp_path / "inputs/packs").iterdir()
        pack.write_bytes(pack.read_bytes().replace(DATA[:8], b"damaged!"))
        with open_private_blocks(tmp_path / "inputs") as api.server.inputs.private:
            assert (await download_leaf(api, carol, number=1)).code == "not_found"
            assert await list_missing(carol, LEAF) == [LEAF]
            assert (await download_leaf(api, carol, number=2)).body == DATA[:LEAF_BYTES]
