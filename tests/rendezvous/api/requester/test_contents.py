"""Tests for downloading several blocks in one request."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from pathlib import Path

import msgspec
import pytest

from rendezvous.api.requester import content
from swarm.content.car import CarReader
from swarm.content.cid import raw_cid
from swarm.wire import REQUESTS_LABEL
from tests.rendezvous.api.dispatch.test_poll import granted
from tests.rendezvous.api_harness import HELLO, ApiHarness, Reply, running_api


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
            "/v1/tasks", {"tasks": [{"kind": "noop", "urls": ["http://tea.example/"]}], **options}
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
