"""Exactly-once import from Redis while the root is killed repeatedly."""

from __future__ import annotations

import random
import signal

import pytest

from harness.scene import Scene, until
from harness.services.redis_server import RedisServer, running_redis

MESSAGES = 2_000
KILLS = 2


def count_acknowledged(redis: RedisServer) -> int:
    return int(redis.client.hget("{pages}:totals", "done") or 0)


@pytest.mark.redis
def test_each_message_is_imported_once_despite_root_kills(scene: Scene) -> None:
    (scene.directory / "redis").mkdir()
    rng = random.Random(5)
    pushed = 0
    with running_redis(scene.directory / "redis") as redis:
        intake = f"{redis.url}?queue=pages&visible=500ms&dedupe=off&backlog=1000000"
        root = scene.root("--p2p", "off", "--intake", intake)

        def push() -> None:
            nonlocal pushed
            # The URLs are identical, so only the message IDs distinguish them.
            redis.client.lpush("pages", *(["https://site.invalid/"] * MESSAGES))
            pushed += MESSAGES

        def is_stopped_with_messages() -> bool:
            """Suspend the root, and resume it unless it has messages in flight."""
            if not redis.client.llen("pages"):
                push()
            root.process.signal(signal.SIGSTOP)
            if redis.client.zcard("{pages}:flight"):
                return True
            root.process.signal(signal.SIGCONT)
            return False

        for _ in range(KILLS):
            enough = pushed + rng.randrange(1, MESSAGES // 2)
            push()
            until(lambda enough=enough: count_acknowledged(redis) >= enough, "some to be acknowledged")
            until(is_stopped_with_messages, "the root to have messages in flight")
            root.kill()
            root.start()
            until(lambda: count_acknowledged(redis) >= pushed, "the rest", guard=[root.process])
        status = root.api.call("GET", "/v1/status").ok()
        assert sum(status["tasks"].values()) == pushed
        assert redis.client.llen("{pages}:dead") == 0
        assert redis.client.zcard("{pages}:flight") == 0
