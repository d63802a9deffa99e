"""Rate limits that the ledger shares with other crawlers through ``--pacing``."""

from __future__ import annotations

import random
import time
from collections.abc import Iterator
from pathlib import Path

import attrs
import pytest

from harness.api import running_api
from harness.free_port import free_port
from harness.ledger import ALICE, BOB, NOOP, World, new_task
from harness.services.redis_server import RedisServer, running_redis
from rendezvous.apps.table import LEDGER_HOOKS
from rendezvous.ledger.core import LedgerCore
from rendezvous.ledger.ledger import open_ledger
from rendezvous.ledger.models.ops import ProcessPoll, Submit
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.ledger.state.shared_rate_limit import RETRY_AFTER_S, SharedRateLimiter, open_shared_rate_limiter
from rendezvous.ledger.tasks.offers import ChooseOffers, IdleWorker
from swarm.errors import QueueUnreachable
from swarm.model import RefusalCode, Status
from swarm.queue.rate_limit import TokenGrant, TokenRequest, open_rate_limiter

RATE_LIMITED = LedgerSettings(host_rate_per_s=1.0, host_burst=5.0)


class FakeLimiter:
    """In-memory shared buckets. ``error`` is raised while it is set."""

    def __init__(self) -> None:
        self.tokens: dict[str, float] = {}
        self.calls: list[list[TokenRequest]] = []
        self.error: QueueUnreachable | None = None

    def take(self, requests: list[TokenRequest]) -> list[TokenGrant]:
        self.calls.append(list(requests))
        if self.error is not None:
            raise self.error
        grants = []
        for request in requests:
            tokens = self.tokens.setdefault(request.host, request.burst)
            taken = min(request.wanted, int(tokens))
            self.tokens[request.host] = tokens - taken
            grants.append(TokenGrant(taken=taken, left=tokens - taken, at=0.0))
        return grants


class ManualClock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


def status_of(world: World, task: str) -> str:
    view = world.reader.task(task, None)
    assert view is not None
    return view.status


@attrs.frozen
class Shared:
    world: World
    limiter: FakeLimiter
    clock: ManualClock


@pytest.fixture
def shared(tmp_path: Path) -> Iterator[Shared]:
    world, limiter, clock = World(tmp_path / "ledger.db", RATE_LIMITED), FakeLimiter(), ManualClock()
    world.core.close()
    world.core = LedgerCore(
        world.engine,
        hooks=LEDGER_HOOKS,
        rng=random.Random(7),
        settings=RATE_LIMITED,
        shared_limiter=SharedRateLimiter(limiter, where="redis://shared:6379", clock=clock),
    )
    yield Shared(world, limiter, clock)
    world.close()


def test_group_takes_shared_tokens_in_one_call(shared: Shared) -> None:
    for host in ("a.test", "a.test", "b.test"):
        shared.world.submit_one(host=host)
    assert len(shared.world.claim(ALICE, want=8)) == 3
    (requests,) = shared.limiter.calls
    assert {(request.host, request.wanted, request.rate_per_s, request.burst) for request in requests} == {
        ("a.test", 2, 1.0, 5.0),
        ("b.test", 1, 1.0, 5.0),
    }
    assert shared.world.claim(BOB) == []
    assert len(shared.limiter.calls) == 1  # a group without grants makes no call


def test_tokens_taken_by_others_delay_grants(shared: Shared) -> None:
    world = shared.world
    tasks = world.submit(*(new_task(host="a.test") for _ in range(3)))
    shared.limiter.tokens["a.test"] = 1.25
    assert [lease.task for lease in world.claim(ALICE, want=3)] == tasks[:1]
    assert [status_of(world, task) for task in tasks] == [Status.ACTIVE, Status.PENDING, Status.PENDING]
    ((_, refusal),) = world.reader.refusals(tasks[1], [(BOB, NOOP)], now=world.now)
    assert refusal is not None
    assert refusal.code is RefusalCode.HOST_PACED
    assert refusal.retry_after_s == pytest.approx(0.75)
    assert world.claim(BOB) == []
    assert len(shared.limiter.calls) == 1  # the local bucket is known to be empty

    world.now += 0.8
    shared.limiter.tokens["a.test"] = 1.05
    assert [lease.task for lease in world.claim(BOB)] == tasks[1:2]


def test_claim_by_id_is_rate_limited(shared: Shared) -> None:
    task = shared.world.submit_one(host="a.test")
    shared.limiter.tokens["a.test"] = 0.5
    result = shared.world.poll(ALICE, offers=(task,), explain=True, partial=True)
    assert not result.granted
    assert result.refused[task].code is RefusalCode.HOST_PACED


def test_unlimited_hosts_skip_the_shared_limiter(tmp_path: Path) -> None:
    world, limiter = World(tmp_path / "ledger.db"), FakeLimiter()
    world.core.close()
    world.core = LedgerCore(
        world.engine,
        hooks=LEDGER_HOOKS,
        settings=world.settings,
        shared_limiter=SharedRateLimiter(limiter, where="redis://x"),
    )
    world.submit_one()
    assert len(world.claim(ALICE)) == 1
    assert limiter.calls == []
    world.close()


def test_unreachable_limiter_stops_grants_and_is_retried_every_second(shared: Shared) -> None:
    world = shared.world
    task = world.submit_one(host="a.test")
    world.submit_one(host="b.test")
    shared.limiter.error = QueueUnreachable("redis://shared:6379", "connection refused")
    assert world.claim(ALICE, want=2) == []
    ((_, refusal),) = world.reader.refusals(task, [(BOB, NOOP)], now=world.now)
    assert refusal is not None
    assert refusal.code is RefusalCode.HOST_HELD
    assert "the shared rate limiter at redis://shared:6379 is not responding" in refusal.message
    world.submit_one(host="c.test")
    assert world.claim(ALICE, want=2) == []
    assert len(shared.limiter.calls) == 1

    shared.limiter.error = None
    world.now += RETRY_AFTER_S + 0.01
    shared.clock.now += RETRY_AFTER_S + 0.01
    assert len(world.claim(ALICE, want=8)) == 3


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, needs_redis: None) -> Iterator[RedisServer]:
    with running_redis(tmp_path_factory.mktemp("redis")) as opened:
        yield opened


async def test_two_swarms_and_a_crawler_share_one_limit(server: RedisServer, tmp_path: Path) -> None:
    location = f"{server.url}?prefix=together"
    async with (
        open_shared_rate_limiter(location) as one_limiter,
        open_shared_rate_limiter(location) as other_limiter,
        open_ledger(str(tmp_path / "one.db"), RATE_LIMITED, hooks=LEDGER_HOOKS, shared_limiter=one_limiter) as one,
        open_ledger(
            str(tmp_path / "other.db"), RATE_LIMITED, hooks=LEDGER_HOOKS, shared_limiter=other_limiter
        ) as other,
    ):
        granted = []
        started_at = time.monotonic()
        with open_rate_limiter(location) as crawler:
            (crawler_grant,) = crawler.take([TokenRequest(host="site.test", wanted=2, rate_per_s=1.0, burst=5.0)])
            assert crawler_grant.taken == 2
        for ledger in (one, other):
            await ledger.call(
                Submit(
                    owner="owner",
                    job="0" * 36,
                    job_named=False,
                    name=None,
                    tasks=tuple(new_task() for _ in range(5)),
                )
            )
            result = await ledger.call(ProcessPoll(worker=ALICE, boot="boot-one", facts=NOOP, want=5))
            granted.append(len(result.granted))
        assert sum(granted) <= 3 + int(time.monotonic() - started_at)
        assert granted[0] == 3


async def test_root_grants_only_the_tokens_that_a_crawler_left(server: RedisServer, tmp_path: Path) -> None:
    location = f"{server.url}?prefix=root"
    async with running_api(tmp_path, pacing=location, host_rate=0.01) as stage:
        with open_rate_limiter(location) as crawler:
            crawler.take([TokenRequest(host="site.test", wanted=4, rate_per_s=0.01, burst=5.0)])
        alice, carol = await stage.worker("alice"), await stage.requester("carol")
        for path in range(3):
            await stage.submit(carol, urls=(f"http://site.test/{path}",))
        assert len((await alice.poll(want=8))["grants"]) == 1
        (waiting, *_) = (await carol.get("/v1/tasks?status=pending")).data["items"]
        explanation = (await carol.get(f"/v1/tasks/{waiting['id']}/why")).data
        assert [row["refusal"]["code"] for row in explanation["workers"]] == ["host_paced"]


async def test_root_does_not_start_if_limiter_is_unreachable(tmp_path: Path) -> None:
    port = free_port()
    with pytest.raises(QueueUnreachable, match=f"redis://127.0.0.1:{port}.*refused"):
        async with running_api(tmp_path, pacing=f"redis://127.0.0.1:{port}"):
            raise AssertionError("it started")


@pytest.mark.redis
async def test_frozen_redis_blocks_the_ledger_only_until_the_timeout(tmp_path: Path) -> None:
    (tmp_path / "redis").mkdir()
    with running_redis(tmp_path / "redis") as redis:
        async with (
            open_shared_rate_limiter(redis.url) as limiter,
            open_ledger(
                str(tmp_path / "ledger.db"), RATE_LIMITED, hooks=LEDGER_HOOKS, shared_limiter=limiter
            ) as ledger,
        ):
            submission = Submit(
                owner="owner", job="0" * 36, job_named=False, name=None, tasks=(new_task(), new_task(host="b.test"))
            )
            await ledger.call(submission)
            redis.freeze()
            started_at = time.monotonic()
            for _ in range(5):
                result = await ledger.call(ProcessPoll(worker=ALICE, boot="boot-one", facts=NOOP, want=5))
                assert not result.granted
            assert time.monotonic() - started_at < 10  # without the ledger's timeout, each call would take 5 s
            redis.thaw()


def test_offers_are_chosen_again_if_their_group_took_shared_tokens(shared: Shared) -> None:
    world = shared.world
    claimed = world.submit_one(host="a.test")
    other = world.submit_one(host="b.test")
    poll = ProcessPoll(worker=ALICE, boot="boot", facts=NOOP, offers=(claimed,))
    choose = ChooseOffers(workers=(IdleWorker(ref=BOB, facts=NOOP, limit=8, takes_only_offers=False),))

    assert world.core.apply([poll, choose], now=world.now).results[1] is None
    (chosen,) = world.core.apply([choose], now=world.now).results
    assert [offer.id for offer in chosen[BOB]] == [other]
