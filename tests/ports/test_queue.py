"""The ``Queue`` contract, tested against memory, a real redis-server and a real root."""

from __future__ import annotations

import itertools
import json
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import attrs
import msgspec
import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import Root, Scene
from harness.services.redis_server import RedisServer, running_redis
from swarm.errors import ConfigurationError, MalformedInput, QueueClosed
from swarm.model import Refusal, RefusalCode
from swarm.queue import Delivery, Queue, QueueStats, open_queue
from swarm.queue.memory import MemoryQueue
from swarm.wire import Dedupe, NewTask
from tests.ports.leases import LEASE_S, expire_in_redis, expire_in_root

_numbers = itertools.count(1)


@attrs.frozen(kw_only=True)
class Backend:
    """A queue with two consumers."""

    queue: Queue
    #: Another consumer of the same queue.
    other: Queue
    #: A unique task kind, which isolates tests that share a root.
    kind: str
    open_again: Callable[[], Queue]
    expire_deliveries: Callable[[], None]

    def task(self, path: str, *, priority: int = 5) -> NewTask:
        return NewTask(kind=self.kind, urls=(f"https://site.test/{self.kind}/{path}",), priority=priority)

    def path(self, delivery: Delivery | None) -> str | None:
        return delivery.task.urls[0].rpartition("/")[2] if delivery is not None else None


@pytest.fixture(scope="module")
def redis_server(tmp_path_factory: pytest.TempPathFactory, needs_redis: None) -> Iterator[RedisServer]:
    with running_redis(tmp_path_factory.mktemp("redis")) as server:
        yield server


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Root]:
    with Scene(tmp_path_factory.mktemp("root")) as scene:
        yield scene.root("--p2p", "off", "--host-rate", "0", "--first-lease", f"{LEASE_S}s")


@pytest.fixture(
    params=["memory", pytest.param("redis", marks=pytest.mark.redis), pytest.param("root", marks=pytest.mark.slow)]
)
def backend(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Backend]:
    kind = f"kind{next(_numbers)}"
    opened: list[Queue] = []

    def open_tracked(location: str, **options: object) -> Queue:
        queue = open_queue(location, **options)  # type: ignore[arg-type]
        opened.append(queue)
        return queue

    if request.param == "memory":
        now = [0.0]

        def expire_deliveries() -> None:
            now[0] += LEASE_S + 0.001

        memory = MemoryQueue(visible_s=LEASE_S, clock=lambda: now[0])
        opened.append(memory)
        yield Backend(
            queue=memory, other=memory, kind=kind, open_again=lambda: memory, expire_deliveries=expire_deliveries
        )
    elif request.param == "redis":
        server: RedisServer = request.getfixturevalue("redis_server")
        location = f"{server.url}?queue={kind}&visible={LEASE_S}s"
        yield Backend(
            queue=open_tracked(location),
            other=open_tracked(location),
            kind=kind,
            open_again=lambda: open_tracked(location),
            expire_deliveries=lambda: expire_in_redis(server, kind),
        )
    else:
        root: Root = request.getfixturevalue("root")

        def consumer(name: str) -> Queue:
            return open_tracked(root.url, key=root.operator_key, worker=tmp_path / name, kinds=(kind,))

        yield Backend(
            queue=consumer("alice"),
            other=consumer("bob"),
            kind=kind,
            open_again=lambda: consumer("carol"),
            expire_deliveries=lambda: expire_in_root(root),
        )
    for queue in opened:
        queue.close()


@pytest.fixture
def queue(backend: Backend) -> Queue:
    return backend.queue


def must_pop(queue: Queue, wait_s: float = TEST_TIMEOUT_S) -> Delivery:
    delivery = queue.pop(wait_s=wait_s)
    assert delivery is not None, "nothing to pop"
    return delivery


def test_task_is_delivered_once_and_removed_on_ack(backend: Backend, queue: Queue) -> None:
    pushed = queue.push(backend.task("one"))
    assert len(queue) == 1
    delivery = must_pop(queue)
    assert (delivery.id, backend.path(delivery), delivery.deliveries) == (pushed, "one", 1)
    assert delivery.task.kind == backend.kind
    assert (len(queue), queue.in_flight()) == (0, 1)
    assert backend.other.pop() is None

    assert queue.ack(delivery) is None

    assert queue.stats() == QueueStats(pending=0, in_flight=0, done=1, dead=0)
    assert queue.pop() is None


def test_tasks_are_ordered_by_priority_then_age(backend: Backend, queue: Queue) -> None:
    for path, priority in (("late", 1), ("first", 5), ("second", 5), ("urgent", 9)):
        queue.push(backend.task(path, priority=priority))
    assert [backend.path(must_pop(queue)) for _ in range(4)] == ["urgent", "first", "second", "late"]


def test_pop_waits_for_push(backend: Backend, queue: Queue) -> None:
    assert queue.pop() is None
    deliveries: list[Delivery | None] = []
    waiting = threading.Thread(target=lambda: deliveries.append(queue.pop(wait_s=TEST_TIMEOUT_S)))
    waiting.start()
    backend.queue.push(backend.task("awaited"))
    waiting.join(TEST_TIMEOUT_S)
    assert [backend.path(delivery) for delivery in deliveries] == ["awaited"]


def test_nack_without_reason_requeues_without_using_an_attempt(backend: Backend, queue: Queue) -> None:
    queue.push(backend.task("again"))
    first = must_pop(queue)
    assert queue.nack(first) is None
    second = must_pop(backend.other)
    assert (second.id, second.deliveries) == (first.id, 1)
    refusal = queue.ack(first)
    assert isinstance(refusal, Refusal)
    assert backend.other.ack(second) is None


def test_expired_delivery_goes_to_another_consumer(backend: Backend, queue: Queue) -> None:
    queue.push(backend.task("lost"))
    silent = must_pop(queue)
    backend.expire_deliveries()
    taken = must_pop(backend.other)
    assert (taken.id, taken.deliveries) == (silent.id, 2)
    for refusal in (queue.ack(silent), queue.nack(silent), queue.extend(silent)):
        assert refusal is not None
        assert refusal.code in {RefusalCode.LEASE_EXPIRED, RefusalCode.INVALID_ASSIGNEE}
    assert backend.other.ack(taken) is None
    assert queue.stats().done == 1


def test_extend_works_until_ack(backend: Backend, queue: Queue) -> None:
    queue.push(backend.task("long"))
    delivery = must_pop(queue)
    assert queue.extend(delivery) is None
    assert queue.ack(delivery) is None
    assert queue.extend(delivery) is not None


def test_final_failure_creates_dead_letter(backend: Backend, queue: Queue) -> None:
    queue.push(replace_task(backend.task("bad"), max_attempts=3))
    delivery = must_pop(queue)
    while True:
        assert queue.nack(delivery, reason="http_4xx") is None
        again = queue.pop()
        if again is None:
            break
        delivery = again
    assert queue.stats() == QueueStats(pending=0, in_flight=0, done=0, dead=1)


def replace_task(task: NewTask, **changes: object) -> NewTask:
    return msgspec.structs.replace(task, **changes)


def test_batch_submit_preserves_order(backend: Backend, queue: Queue) -> None:
    ids = queue.batch_submit(backend.task(str(number)) for number in range(1_203))
    assert len(set(ids)) == 1_203
    assert len(queue) == 1_203
    assert [must_pop(queue).id for _ in range(3)] == ids[:3]
    assert queue.batch_submit([]) == []


def test_export_round_trips_and_leaves_queue_unchanged(backend: Backend, queue: Queue) -> None:
    queue.push(backend.task("slow", priority=2))
    queue.push(backend.task("quick", priority=8))
    lines = list(queue.export())
    assert [json.loads(line)["urls"][0].rpartition("/")[2] for line in lines] == ["quick", "slow"]
    assert len(queue) == 2

    with MemoryQueue() as elsewhere:
        assert elsewhere.import_([*lines, b"\n"]) == 2
        assert [backend.path(elsewhere.pop()) for _ in range(2)] == ["quick", "slow"]
    for _ in range(2):
        queue.ack(must_pop(queue))
    assert queue.import_(line.replace(b"/slow", b"/slow2").replace(b"/quick", b"/quick2") for line in lines) == 2
    assert [backend.path(must_pop(queue)) for _ in range(2)] == ["quick2", "slow2"]


def test_import_stops_at_an_invalid_line_and_keeps_the_earlier_ones(queue: Queue) -> None:
    with pytest.raises(MalformedInput, match=r"line 2: .*neither a URL nor a JSON object"):
        queue.import_([b'{"kind":"fetch","urls":["https://site.test/good"]}', "rubbish", "https://site.test/later"])
    assert len(queue) == 1


def test_push_with_same_id_is_idempotent(backend: Backend, queue: Queue) -> None:
    ids = {queue.push(backend.task("once"), task_id="0192-mine") for _ in range(2)}
    assert len(ids) == 1
    assert len(queue) == 1


def test_dedupe_key_applies_before_and_after_completion(backend: Backend, queue: Queue) -> None:
    def keyed(path: str) -> NewTask:
        return replace_task(backend.task(path), dedupe=Dedupe(key=backend.kind, ttl_s=86_400.0))

    first = queue.push(keyed("a"))
    assert queue.push(keyed("b")) == first
    queue.ack(must_pop(queue))
    assert queue.push(keyed("c")) == first
    assert queue.pop() is None


def test_close_wakes_waiters_and_rejects_further_calls(backend: Backend) -> None:
    queue = backend.open_again()
    errors: list[BaseException] = []
    started = threading.Event()

    def wait() -> None:
        started.set()
        try:
            queue.pop(wait_s=TEST_TIMEOUT_S)
        except QueueClosed as exc:
            errors.append(exc)

    waiting = threading.Thread(target=wait)
    waiting.start()
    started.wait()
    queue.close()
    waiting.join(TEST_TIMEOUT_S)
    assert len(errors) == 1
    calls: list[Callable[[], object]] = [
        lambda: queue.push(backend.task("late")),
        queue.pop,
        queue.stats,
        lambda: len(queue),
        queue.export,
    ]
    for call in calls:
        with pytest.raises(QueueClosed):
            call()
    queue.close()


def test_in_flight_task_survives_close(backend: Backend) -> None:
    queue = backend.open_again()
    backend.queue.push(backend.task("held"))
    delivery = must_pop(queue)
    if queue is not backend.other:
        queue.close()
    backend.expire_deliveries()
    again = must_pop(backend.other)
    assert again.id == delivery.id


def test_two_consumers_never_get_the_same_task(backend: Backend, queue: Queue) -> None:
    ids = queue.batch_submit(backend.task(str(number)) for number in range(40))
    taken: list[str] = []

    def consume(consumer: Queue) -> None:
        while (delivery := consumer.pop()) is not None:
            taken.append(delivery.id)
            consumer.ack(delivery)

    consumers = [threading.Thread(target=consume, args=(consumer,)) for consumer in (queue, backend.other)]
    for thread in consumers:
        thread.start()
    for thread in consumers:
        thread.join(TEST_TIMEOUT_S)
    assert sorted(taken) == sorted(ids)
    assert queue.stats().done == 40


def test_invalid_location_is_rejected() -> None:
    for location, message in (
        ("amqp://localhost", "unknown queue scheme"),
        ("redis://localhost/pages", "is not a Redis database number"),
        ("redis://localhost?quue=pages", "unknown option quue"),
        ("redis://localhost?visible=soon", "is not a duration"),
        ("http://127.0.0.1:1", "needs a key"),
    ):
        with pytest.raises(ConfigurationError, match=message):
            open_queue(location)


@pytest.mark.slow
def test_consumer_at_lease_limit_can_pop_after_leases_expire(
    root: Root, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarm.queue.api_queue.MAX_HELD", 2)
    kind = f"kind{next(_numbers)}"
    with open_queue(root.url, key=root.operator_key, worker=tmp_path / "alice", kinds=(kind,)) as queue:
        pushed = {queue.push(NewTask(kind=kind, urls=(f"https://site.test/{kind}/{path}",))) for path in range(3)}
        held = {must_pop(queue).id, must_pop(queue).id}
        assert queue.pop() is None  # at the lease limit
        expire_in_root(root)
        assert must_pop(queue).id in pushed
        assert held < pushed
