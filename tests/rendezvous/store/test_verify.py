"""Tests for result verification, which walks blocks only for a worker that holds the lease."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.api import running_api
from harness.ledger import ALICE, BOB, CID, NOOP, World, new_task
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem, LeaseRef, ProcessPoll
from rendezvous.store.verify import verify_all
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.ipfs.cid import raw_cid
from swarm.model import Refusal, RefusalCode, Status
from swarm.protocol.poll import Done
from tests.rendezvous.api.dispatch.test_poll import granted

UNREADABLE = UrlOutcome(url="http://site.test/", body=ContentRef(cid=raw_cid(b"nowhere"), size_bytes=7))


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    world = World(tmp_path / "ledger.sqlite")
    yield world
    world.close()


async def test_result_for_other_workers_task_is_rejected_before_verification(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, bob = await api.worker("alice"), await api.worker("bob")
        (grant,) = await granted(api, alice)
        task = grant["task"]["id"]
        claimed = bob.done(grant, outcomes=(UNREADABLE,))

        (outcome,) = (await bob.poll(done=[claimed]))["outcomes"]
        assert outcome["error"]["code"] == "invalid_assignee"
        single = {name: value for name, value in claimed.items() if name != "task"}
        assert (await bob.post(f"/v1/tasks/{task}/complete", single)).code == "invalid_assignee"
        assert (await api.operator.get(f"/v1/tasks/{task}")).data["status"] == "active"


async def test_duplicate_result_in_one_poll_has_one_outcome(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        (grant,) = await granted(api, alice)
        done = alice.done(grant)
        (outcome,) = (await alice.poll(done=[done, done]))["outcomes"]
        assert outcome["status"] == "completed"


def test_unverified_result_does_not_complete_task(world: World) -> None:
    task = world.submit_one()
    (lease,) = world.claim(ALICE)
    unverified = DoneItem(task=task, fence=lease.fence, cid=CID, size_bytes=0, verified=False)

    rejected = (
        world.apply(ProcessPoll(worker=ALICE, boot="", facts=NOOP, done=(unverified,), partial=True)).ended[0].outcome
    )

    assert isinstance(rejected, Refusal)
    assert rejected.code is RefusalCode.RESULT_UNREADABLE
    assert world.task(task).status == "active"
    assert world.complete(ALICE, lease) is Status.COMPLETED


def test_only_own_active_leases_are_completable(world: World) -> None:
    world.submit(*(new_task() for _ in range(2)))
    (own_lease,), (other_lease,) = world.claim(ALICE), world.claim(BOB)
    guessed = LeaseRef(own_lease.task, own_lease.fence + 7)

    assert world.reader.completable_leases(ALICE, [own_lease, other_lease, guessed]) == {own_lease}
    world.complete(ALICE, own_lease)
    assert world.reader.completable_leases(ALICE, [own_lease]) == frozenset()


async def test_results_in_one_poll_are_verified_independently(tmp_path: Path) -> None:
    stored, longer = b"a page", b"another page"
    missing, no_cid = raw_cid(b"nowhere"), "bafkrei../../../../../../../../../../../../../../../../../etc"
    bodies = [
        (raw_cid(stored), len(stored), "completed"),
        (missing, 7, "result_unreadable"),
        (raw_cid(longer), len(longer) - 1, "result_unreadable"),
        (no_cid, 6, "result_unreadable"),
        (raw_cid(longer), len(longer), "completed"),
    ]
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        await api.server.store.put_many([(raw_cid(data), data) for data in (stored, longer)])
        grants = await granted(api, alice, len(bodies))
        done = [
            alice.done(
                grant, outcomes=(UrlOutcome(url="http://site.test/", body=ContentRef(cid=cid, size_bytes=size_bytes)),)
            )
            for grant, (cid, size_bytes, _) in zip(grants, bodies, strict=True)
        ]
        outcomes = (await alice.poll(done=done))["outcomes"]

    assert [item.get("status") or item["error"]["code"] for item in outcomes] == [expected for *_, expected in bodies]


async def test_run_time_of_a_page_is_not_only_its_download(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        (grant,) = await granted(api, alice)
        done = Done(**alice.done(grant, outcomes=(UrlOutcome(url="http://site.test/", took_s=0.1),)), ran_s=9.0)
        worker = WorkerRef(alice.address, alice.instance)
        server = api.server
        (item,) = await verify_all(
            [done], worker=worker, payout=alice.address, network_id="", store=server.store, ledger=server.ledger
        )
    assert item.ran_s == 9.0
