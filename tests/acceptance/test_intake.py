"""A producer that knows only Redis feeds the swarm; the root is killed while it drains: each message is one task."""

from __future__ import annotations

import random
import signal

from tests.acceptance.harness import Scene, until
from tests.redis_server import RedisServer, running_redis

MESSAGES = 2_000
KILLS = 2


def done(redis: RedisServer) -> int:
    """How many messages were acknowledged."""
    return int(redis.client.hget("{pages}:totals", "done") or 0)


def test_a_root_killed_while_it_drains_a_queue_takes_each_message_once(scene: Scene) -> None:
    (scene.directory / "redis").mkdir()
    rng = random.Random(5)
    pushed = 0
    with running_redis(scene.directory / "redis") as redis:
        intake = f"{redis.url}?queue=pages&visible=500ms&dedupe=off&backlog=1000000"
        root = scene.root("--p2p", "off", "--intake", intake)

        def push() -> None:
            nonlocal pushed
            # the same page each time: nothing but a message's own id tells them apart
            redis.client.lpush("pages", *(["https://site.invalid/"] * MESSAGES))
            pushed += MESSAGES

        def is_stopped_with_messages() -> bool:
            """Stop the root at this moment, and let it go on unless messages are in its hands."""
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
            until(lambda enough=enough: done(redis) >= enough, "some to be acknowledged")
            until(is_stopped_with_messages, "the root to have messages in its hands")
            root.kill()
            root.start()
            until(lambda: done(redis) >= pushed, "the rest", guard=[root.process])
        status = root.api.call("GET", "/v1/status").ok()
        assert sum(status["tasks"].values()) == pushed
        assert redis.client.llen("{pages}:dead") == 0
        assert redis.client.zcard("{pages}:flight") == 0
