"""The Redis token bucket, which must match the ledger's local buckets for any number of clients."""

from __future__ import annotations

import itertools
import random
import threading
from collections.abc import Iterator

import attrs
import pytest

from harness.free_port import free_port
from harness.services.redis_server import RedisServer, running_redis
from rendezvous.ledger.policy.rate_limit import Bucket, new_bucket, opens_at, take_tokens, tokens_now
from swarm.errors import ClosedError, ConfigurationError, QueueUnreachable
from swarm.queue.rate_limit import RedisRateLimiter, TokenRequest, open_rate_limiter

_numbers = itertools.count(1)
#: The tolerance in tokens, since Redis reports time with microsecond precision.
CLOCK_TOKENS = 1e-3


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, needs_redis: None) -> Iterator[RedisServer]:
    with running_redis(tmp_path_factory.mktemp("redis")) as opened:
        yield opened


@pytest.fixture
def limiter(server: RedisServer) -> Iterator[RedisRateLimiter]:
    with open_rate_limiter(f"{server.url}?prefix=test{next(_numbers)}") as opened:
        yield opened


def test_redis_bucket_matches_local_bucket(limiter: RedisRateLimiter) -> None:
    rng = random.Random(11)
    rate_per_s, burst = 300.0, 4.0
    local: Bucket | None = None
    for _ in range(400):
        wanted = rng.randrange(1, 4)
        (grant,) = limiter.take([TokenRequest(host="site.test", wanted=wanted, rate_per_s=rate_per_s, burst=burst)])
        local = local or new_bucket(rate_per_s=rate_per_s, burst=burst, now=grant.at)
        available = tokens_now(local, now=grant.at)
        assert grant.taken in {min(wanted, int(available + error)) for error in (-CLOCK_TOKENS, CLOCK_TOKENS)}, (
            grant,
            local,
        )
        local = take_tokens(local, taken=grant.taken, now=grant.at)
        assert grant.left == pytest.approx(local.tokens, abs=CLOCK_TOKENS)
        local = attrs.evolve(local, tokens=grant.left)
        if grant.left < 1.0:
            opening = opens_at(local, now=grant.at)
            assert opening is not None
            assert opening == pytest.approx(grant.at + (1.0 - grant.left) / rate_per_s)


def test_concurrent_clients_do_not_exceed_the_limit(server: RedisServer) -> None:
    prefix = f"test{next(_numbers)}"
    barrier, grants, lock = threading.Barrier(8), [], threading.Lock()

    def take() -> None:
        with open_rate_limiter(f"{server.url}?prefix={prefix}") as client:
            barrier.wait()
            for _ in range(50):
                (grant,) = client.take([TokenRequest(host="site.test", wanted=1, rate_per_s=5.0, burst=5.0)])
                with lock:
                    grants.append((grant.at, grant.taken))

    threads = [threading.Thread(target=take) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    took_s = max(at for at, _ in grants) - min(at for at, _ in grants)
    taken = sum(count for _, count in grants)
    assert 5 <= taken <= 5 + took_s * 5.0 + 1e-6


def test_many_hosts_take_one_round_trip_and_have_separate_buckets(
    server: RedisServer, limiter: RedisRateLimiter
) -> None:
    requests = [
        TokenRequest(host=f"h{number}.test", wanted=number, rate_per_s=0.001, burst=10.0) for number in range(1, 31)
    ]
    before = server.client.info("commandstats")["cmdstat_evalsha"]["calls"] if _has_run(server) else 0
    limiter.take(requests[:1])
    middle = server.client.info("commandstats")["cmdstat_evalsha"]["calls"]
    grants = limiter.take(requests)
    after = server.client.info("commandstats")["cmdstat_evalsha"]["calls"]
    assert before < middle
    assert after - middle == 1
    assert [grant.taken for grant in grants] == [min(number, 9 if number == 1 else 10) for number in range(1, 31)]


def _has_run(server: RedisServer) -> bool:
    return "cmdstat_evalsha" in server.client.info("commandstats")


def test_wait_sleeps_until_a_token_is_available(limiter: RedisRateLimiter) -> None:
    slept: list[float] = []
    limiter.wait("site.test", rate_per_s=1_000.0, burst=1.0, sleep=slept.append)
    assert slept == []
    limiter.wait("site.test", rate_per_s=1_000.0, burst=1.0, sleep=slept.append)
    assert all(0 < delay_s <= 0.001 for delay_s in slept)


def test_bucket_key_expires_once_refilled(server: RedisServer) -> None:
    prefix = f"test{next(_numbers)}"
    with open_rate_limiter(f"{server.url}?prefix={prefix}") as limiter:
        limiter.take([TokenRequest(host="site.test", wanted=2, rate_per_s=1.0, burst=5.0)])
    assert 2_000 <= server.client.pttl(f"{prefix}:site.test") <= 3_000


def test_closed_limiter_raises_for_new_and_waiting_callers(server: RedisServer) -> None:
    request = TokenRequest(host="site.test", wanted=1, rate_per_s=1.0, burst=1.0)
    with open_rate_limiter(server.url) as limiter:
        limiter.take([request])
    with pytest.raises(ClosedError, match="was closed"):
        limiter.take([request])
    with open_rate_limiter(f"{server.url}?prefix=test{next(_numbers)}") as limiter:
        limiter.take([request])
        with pytest.raises(ClosedError, match="was closed"):
            limiter.wait("site.test", rate_per_s=1.0, burst=1.0, sleep=lambda _: limiter.close())


def test_unreachable_limiter_error_has_address_and_reason() -> None:
    port = free_port()
    with pytest.raises(QueueUnreachable, match=f"redis://127.0.0.1:{port}.*refused"):
        open_rate_limiter(f"redis://127.0.0.1:{port}")
    with pytest.raises(ConfigurationError, match="unknown option prefx"):
        open_rate_limiter("redis://127.0.0.1?prefx=a")


def test_corrupted_bucket_restarts_empty(server: RedisServer, limiter: RedisRateLimiter) -> None:
    request = TokenRequest(host="site.test", wanted=1, rate_per_s=1_000.0, burst=5.0)
    limiter.take([request])
    key = f"{limiter._prefix}:site.test"
    for tokens, at in (("many", "now"), ("nan", "nan"), ("-1", "0"), ("5", "-inf")):
        server.client.hset(key, mapping={"tokens": tokens, "at": at})
        (corrupted,) = limiter.take([request])
        assert (corrupted.taken, corrupted.left) == (0, 0.0)
    server.client.hset(key, mapping={"tokens": "1e300", "at": "0"})
    (overfull,) = limiter.take([request])
    assert (overfull.taken, overfull.left) == (1, pytest.approx(4.0))
