"""Tests that invalid or slow Redis responses raise a clean error and never grant tokens."""

from __future__ import annotations

import socket
import threading
import time
from typing import Final, NoReturn

import pytest

from swarm.errors import QueueUnreachable
from swarm.queue.rate_limit import RedisRateLimiter, TokenRequest
from swarm.queue.redis_link import read_redis_url
from swarm.queue.redis_queue import RedisQueue
from tests.nonsense_redis import INVALID_RESPONSES, fake_redis

#: The timeout under test is 0.25 s. The margin allows for a busy machine.
MAX_DURATION_S: Final = 10.0


@pytest.mark.parametrize("response", INVALID_RESPONSES, ids=lambda response: repr(response[:24]))
def test_rate_limiter_rejects_invalid_response(response: bytes) -> None:
    with fake_redis(response) as url:
        redis_url = read_redis_url(url, known=())
        with RedisRateLimiter(redis_url, timeout_s=0.5) as limiter, pytest.raises(QueueUnreachable) as excinfo:
            limiter.take([TokenRequest(host="site.test", wanted=1, rate_per_s=1.0, burst=2.0)])
        assert redis_url.shown in str(excinfo.value)


@pytest.mark.parametrize(
    "response", [reply for reply in INVALID_RESPONSES if reply != b"*0\r\n"], ids=lambda response: repr(response[:24])
)  # an empty array could mean "no messages"
def test_queue_rejects_invalid_response(response: bytes) -> None:
    with fake_redis(response) as url:
        redis_url = read_redis_url(url, known=())
        with RedisQueue(redis_url, name="pages") as queue, pytest.raises(QueueUnreachable) as excinfo:
            queue.take_raw(1)
        assert redis_url.shown in str(excinfo.value)


#: The header of a huge string. It is sent byte by byte, so the socket timeout never fires.
SLOW_RESPONSE = b"$999999999\r\n"


def test_rate_limiter_times_out_on_slow_response() -> None:
    with fake_redis(SLOW_RESPONSE, drip_s=0.02) as url:
        redis_url = read_redis_url(url, known=())
        with RedisRateLimiter(redis_url, timeout_s=0.25) as limiter:
            for _ in range(2):  # the second call uses a new connection
                started_at = time.monotonic()
                with pytest.raises(QueueUnreachable, match=r"no complete response within 0\.25 s"):
                    limiter.take([TokenRequest(host="site.test", wanted=1, rate_per_s=1.0, burst=2.0)])
                assert time.monotonic() - started_at < MAX_DURATION_S


def test_queue_times_out_on_slow_response() -> None:
    with fake_redis(SLOW_RESPONSE, drip_s=0.02) as url:
        redis_url = read_redis_url(url, known=())
        with RedisQueue(redis_url, name="pages", call_s=0.25) as queue:
            started_at = time.monotonic()
            with pytest.raises(QueueUnreachable, match=r"no complete response within 0\.25 s"):
                queue.take_raw(1)
            assert time.monotonic() - started_at < MAX_DURATION_S


def test_rate_limiter_times_out_on_hanging_dns_lookup(monkeypatch: pytest.MonkeyPatch) -> None:
    woken = threading.Event()

    def hang(*_: object, **__: object) -> NoReturn:
        woken.wait(MAX_DURATION_S)
        raise socket.gaierror("unknown host")

    monkeypatch.setattr(socket, "getaddrinfo", hang)
    with RedisRateLimiter(read_redis_url("redis://redis.test:6379", known=()), timeout_s=0.25) as limiter:
        started_at = time.monotonic()
        with pytest.raises(QueueUnreachable):
            limiter.take([TokenRequest(host="site.test", wanted=1, rate_per_s=1.0, burst=2.0)])
        assert time.monotonic() - started_at < MAX_DURATION_S / 2
        woken.set()
