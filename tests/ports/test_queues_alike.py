"""A property test that the memory and Redis queues behave identically."""

from __future__ import annotations

import itertools
from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from harness.services.redis_server import RedisServer, running_redis
from swarm.queue import Delivery, Queue, open_queue
from swarm.queue.memory import MemoryQueue
from swarm.wire import Dedupe, NewTask

_numbers = itertools.count(1)

push = st.tuples(st.just("push"), st.integers(0, 9), st.sampled_from([None, "a", "b"]))
pop = st.tuples(st.just("pop"))
end = st.tuples(st.sampled_from(["ack", "nack", "fail", "extend"]), st.integers(0, 5))
steps = st.lists(st.one_of(push, pop, pop, end), max_size=60)


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, needs_redis: None) -> Iterator[RedisServer]:
    with running_redis(tmp_path_factory.mktemp("redis")) as opened:
        yield opened


def summarise(delivery: Delivery | None) -> object:
    return None if delivery is None else (delivery.id, delivery.task, delivery.deliveries)


def run_step(queue: Queue, step: tuple[object, ...], number: int, deliveries: list[Delivery]) -> object:
    """Run one step and return its result. Finished deliveries stay in the list, so stale calls are tested too."""
    match step:
        case ("push", int(priority), key):
            dedupe = Dedupe(key=str(key), ttl_s=1_000_000.0) if key is not None else None
            task = NewTask(kind="fetch", urls=(f"https://site.test/{number}",), priority=priority, dedupe=dedupe)
            return queue.push(task, task_id=f"task-{number}")
        case ("pop",):
            delivery = queue.pop()
            if delivery is not None:
                deliveries.append(delivery)
            return summarise(delivery)
        case (str(action), int(index)) if deliveries:
            delivery = deliveries[index % len(deliveries)]
            refusal = {
                "ack": lambda: queue.ack(delivery),
                "nack": lambda: queue.nack(delivery),
                "fail": lambda: queue.nack(delivery, reason="timeout"),
                "extend": lambda: queue.extend(delivery),
            }[action]()
            return None if refusal is None else refusal.code
    return None


@given(steps=steps)
@settings(
    max_examples=60, deadline=None, suppress_health_check=[HealthCheck.too_slow, HealthCheck.function_scoped_fixture]
)
def test_same_operations_give_same_results(server: RedisServer, steps: list[tuple[object, ...]]) -> None:
    with MemoryQueue() as memory, open_queue(f"{server.url}?queue=alike{next(_numbers)}") as redis:
        in_memory: list[Delivery] = []
        in_redis: list[Delivery] = []
        for number, step in enumerate(steps):
            assert run_step(memory, step, number, in_memory) == run_step(redis, step, number, in_redis), (number, step)
            assert memory.stats() == redis.stats()
        assert list(memory.export()) == list(redis.export())
