"""Tests for downloading several blocks in one request."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping
from pathlib import Path

import httpx
import msgspec
import pytest

from harness.api import HELLO, ApiHarness, Reply, Worker, running_api
from rendezvous.api.requester import content
from swarm.client import Client
from swarm.content.manifest import ContentRef, Manifest, UrlOutcome, encode_manifest
from swarm.ipfs.car import CarReader
from swarm.ipfs.cid import raw_cid
from swarm.ipfs.frames import compress
from swarm.wire import REQUESTS_LABEL, ResultView, encode
from swarm.wire.jobs import Completions, JobView
from tests.rendezvous.api.dispatch.test_poll import granted


def blocks_of(reply: Reply) -> dict[str, bytes]:
    assert reply.status == 200
    reader = CarReader()
    return dict(reader.feed(reply.body))


async def result_of(api: ApiHarness) -> str:
    """Complete a task and return the CID of its manifest, which is stored in the ledger."""
    alice = await api.worker("alice")
    (grant,) = await granted(api, alice)
    await alice.poll(done=[alice.done(grant)])
    cid: str = (await api.operator.get(f"/v1/tasks/{grant['task']['id']}")).data["result"]
    return cid


async def test_response_combines_blocks_from_store_and_ledger(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        manifest = await result_of(api)
        await api.server.store.put_many([(raw_cid(b"page"), b"page")])

        wanted = [raw_cid(b"page"), raw_cid(b"never put"), manifest]
        blocks = blocks_of(await api.operator.post("/v1/contents", {"cids": wanted}))

    assert list(blocks) == [raw_cid(b"page"), manifest]
    assert blocks[raw_cid(b"page")] == b"page"
    assert raw_cid(blocks[manifest]) == manifest


@pytest.mark.slow
async def test_large_download_is_split_across_requests(tmp_path: Path) -> None:
    pages = {raw_cid(data): data for data in (bytes([number]) * 1_000_000 for number in range(60))}
    async with running_api(tmp_path) as api:
        await api.server.store.put_many(pages.items())
        blocks: dict[str, bytes] = {}
        while remaining := [cid for cid in pages if cid not in blocks]:
            response = blocks_of(await api.operator.post("/v1/contents", {"cids": remaining}))
            assert 0 < len(response) < 60
            blocks |= response
    assert blocks == pages


async def test_slow_recovery_returns_partial_response(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    lost = {raw_cid(data): data for data in (b"%d" % number for number in range(60))}

    async def recover(cids: Collection[str]) -> Mapping[str, bytes]:
        return {cid: lost[cid] for cid in cids}

    monkeypatch.setattr(content, "MAX_RESPONSE_S", 0.0)  # so that the first batch exceeds it
    async with running_api(tmp_path) as api:
        api.server.store.recover = recover
        response = blocks_of(await api.operator.post("/v1/contents", {"cids": [*lost]}))
        assert list(response) == [*lost][: content.READ_BATCH_SIZE]


async def test_invalid_cid_and_worker_role_are_rejected(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        wanted = {"cids": ["../../../../../../../../../../../../../../../../../../etc/passwd"]}
        assert (await api.operator.post("/v1/contents", wanted)).code == "bad_request"
        alice = await api.worker("alice")
        assert (await alice.post("/v1/contents", {"cids": [raw_cid(b"page")]})).code == "forbidden"


@pytest.mark.parametrize(
    ("options", "is_shared"),
    [
        ({}, True),
        ({"request": {"headers": {"Accept-Language": "de"}}}, True),
        ({"request": {"headers": {"Authorization": "Bearer tea"}}}, False),
        ({"request": {"cookies": {"session": "tea"}}}, False),
        ({"tasks": [{"kind": "noop", "urls": ["http://tea.example/?api_key=tea"]}]}, False),
    ],
)
async def test_result_fetched_with_credentials_is_hidden_from_other_requesters(
    tmp_path: Path, options: dict[str, object], is_shared: bool
) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        carol = await api.requester("carol")
        dave = await api.requester("dave")
        submitted = await carol.post(
            "/v1/tasks",
            {"tasks": [{"kind": "noop", "urls": ["http://tea.example/"]}], "trust_all_workers": True, **options},
        )
        assert submitted.status < 300, submitted.body
        hello = msgspec.structs.replace(HELLO, labels=(REQUESTS_LABEL,))
        (grant,) = (await alice.poll(want=1, hello=hello))["grants"]
        report = alice.done(grant)
        await alice.poll(done=[report])
        cid, page = report["cid"], raw_cid(b"{}")
        await api.server.store.put(page, b"{}")

        for caller, may_read in ((carol, True), (api.operator, True), (dave, is_shared)):
            assert (await caller.get(f"/v1/content/{cid}")).status == (200 if may_read else 404)
            blocks = blocks_of(await caller.post("/v1/contents", {"cids": [cid, page]}))
            assert list(blocks) == ([cid, page] if may_read else [page])


async def complete_with_records(api: ApiHarness, alice: Worker, records: bytes) -> str:
    """Complete the next task with stored records, and return the CID of its manifest."""
    (grant,) = (await alice.poll(want=1))["grants"]
    report = alice.done(grant, outcomes=(UrlOutcome(url="", records=ContentRef(raw_cid(records), len(records))),))
    assert "error" not in (await alice.poll(done=[report]))["outcomes"][0]
    return report["cid"]


async def test_completions_carry_small_results_on_request(tmp_path: Path) -> None:
    recent, stored, large = b'{"n":1}', b'{"n":2}', b'{"n":3}'.ljust(content.MAX_SMALL_RECORDS_BYTES + 1)
    async with running_api(tmp_path) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        job = (await carol.post("/v1/tasks", {"tasks": [{"kind": "noop", "spec": {"n": n}} for n in range(3)]})).data
        await api.server.store.put_frames([(raw_cid(data), compress(data)) for data in (recent, large)])
        await api.server.store.put(raw_cid(stored), stored)
        manifests = [await complete_with_records(api, alice, records) for records in (recent, stored, large)]
        path = f"/v1/jobs/{job['job']}/completions"

        assert "blocks" not in (await carol.get(path)).data
        blocks = (await carol.get(path, Prefer="blocks")).data["blocks"]
        assert blocks.keys() == {*manifests, raw_cid(recent), raw_cid(stored)}

        with Client(api.url, carol.key) as client:
            results = await asyncio.to_thread(list, client.as_completed(job["job"]))
        assert [result.records for result in results] == [({"n": n},) for n in (1, 2, 3)]


async def test_completions_do_not_reveal_a_private_manifest_as_records(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, carol, dave = await api.worker("alice"), await api.requester("carol"), await api.requester("dave")
        task = {"kind": "noop", "urls": ["http://tea.example/"]}
        await carol.post(
            "/v1/tasks", {"tasks": [task], "request": {"cookies": {"session": "tea"}}, "trust_all_workers": True}
        )
        (grant,) = (await alice.poll(want=1, hello=msgspec.structs.replace(HELLO, labels=(REQUESTS_LABEL,))))["grants"]
        private = alice.done(grant)
        await alice.poll(done=[private])
        job = (await dave.post("/v1/tasks", {"tasks": [{"kind": "noop"}]})).data["job"]
        await api.server.store.put(private["cid"], private["manifest"])
        manifest = await complete_with_records(api, alice, private["manifest"])

        assert list((await dave.get(f"/v1/jobs/{job}/completions", Prefer="blocks")).data["blocks"]) == [manifest]


async def test_ipfs_rpc_shows_a_private_manifest_only_to_its_owner(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, carol, dave = await api.worker("alice"), await api.requester("carol"), await api.requester("dave")
        task = {"kind": "noop", "urls": ["http://tea.example/"]}
        await carol.post(
            "/v1/tasks", {"tasks": [task], "request": {"cookies": {"session": "tea"}}, "trust_all_workers": True}
        )
        (grant,) = (await alice.poll(want=1, hello=msgspec.structs.replace(HELLO, labels=(REQUESTS_LABEL,))))["grants"]
        private = alice.done(grant)
        await alice.poll(done=[private])

        for command in ("cat", "block/get"):
            path = f"/api/v0/{command}?arg={private['cid']}"
            assert [(await caller.post(path, {})).status for caller in (carol, dave, alice)] == [200, 404, 404]
        for command in ("add", "block/put", "dag/import"):
            assert (await carol.post(f"/api/v0/{command}", {})).status == 403


def test_client_verifies_the_blocks_of_completions() -> None:
    task, records = "0192a000-0000-7000-8000-000000000001", b'{"n":1}'
    outcome = UrlOutcome(url="", records=ContentRef(raw_cid(records), len(records)))
    manifest = encode_manifest(Manifest(task=task, worker="0x" + "0" * 40, kind="noop", outcomes=(outcome,)))
    page = Completions(
        items=(ResultView(task=task, urls=(), status="completed", result=raw_cid(manifest)),),
        cursor=1,
        done=True,
        blocks={raw_cid(manifest): manifest, raw_cid(records): b'{"n":2}'},
        job=JobView(id=task, owner="carol", created_at=0, total=1, counts={"completed": 1}, done=True),
    )
    transport = httpx.MockTransport(lambda _: httpx.Response(200, content=encode({"data": page})))

    with Client("http://127.0.0.1:9", "key", transport=transport) as client:
        (result,) = client.as_completed(task)

    assert result.records == ()
    assert "does not match" in result.problem
