"""Many blocks in one answer: what is here, whoever keeps it, and no more than one answer holds."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from pathlib import Path

import pytest

from rendezvous.api.requester import content
from swarm.content.car import CarReader
from swarm.content.cid import raw_cid
from tests.rendezvous.api.test_poll import granted
from tests.rendezvous.api_harness import ApiHarness, Reply, running_api


def blocks_of(reply: Reply) -> dict[str, bytes]:
    assert reply.status == 200
    reader = CarReader()
    return dict(reader.feed(reply.body))


async def result_of(stage: ApiHarness) -> str:
    """A completed task's result, which the ledger keeps."""
    alice = await stage.worker("alice")
    (grant,) = await granted(stage, alice)
    await alice.poll(done=[alice.done(grant)])
    cid: str = (await stage.operator.get(f"/v1/tasks/{grant['task']['id']}")).data["result"]
    return cid


async def test_blocks_of_the_store_and_of_the_ledger_come_in_one_answer(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        manifest = await result_of(stage)
        await stage.server.store.put_many([(raw_cid(b"page"), b"page")])

        wanted = [raw_cid(b"page"), raw_cid(b"never put"), manifest]
        found = blocks_of(await stage.operator.post("/v1/contents", {"cids": wanted}))

    assert list(found) == [raw_cid(b"page"), manifest]
    assert found[raw_cid(b"page")] == b"page"
    assert raw_cid(found[manifest]) == manifest


async def test_more_than_one_answer_holds_is_had_by_asking_again(tmp_path: Path) -> None:
    pages = {raw_cid(data): data for data in (bytes([number]) * 1_000_000 for number in range(60))}
    async with running_api(tmp_path) as stage:
        await stage.server.store.put_many(pages.items())
        found: dict[str, bytes] = {}
        while left := [cid for cid in pages if cid not in found]:
            answer = blocks_of(await stage.operator.post("/v1/contents", {"cids": left}))
            assert 0 < len(answer) < 60
            found |= answer
    assert found == pages


async def test_an_answer_for_which_workers_are_asked_comes_before_clients_give_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lost = {raw_cid(data): data for data in (b"%d" % number for number in range(60))}

    async def recover(cids: Collection[str]) -> Mapping[str, bytes]:
        return {cid: lost[cid] for cid in cids}

    monkeypatch.setattr(content, "MAX_RESPONSE_S", 0.0)  # each search takes longer
    async with running_api(tmp_path) as stage:
        stage.server.store.recover = recover
        answer = blocks_of(await stage.operator.post("/v1/contents", {"cids": [*lost]}))
        assert list(answer) == [*lost][: content.READ_BATCH_SIZE]


async def test_what_is_no_cid_is_refused_and_a_worker_has_no_business_here(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        wanted = {"cids": ["../../../../../../../../../../../../../../../../../../etc/passwd"]}
        assert (await stage.operator.post("/v1/contents", wanted)).code == "bad_request"
        alice = await stage.worker("alice")
        assert (await alice.post("/v1/contents", {"cids": [raw_cid(b"page")]})).code == "forbidden"
