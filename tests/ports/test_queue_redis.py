"""Redis-specific queue tests: killed consumers, third-party messages, corruption and outages."""

from __future__ import annotations

import itertools
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.free_port import free_port
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT
from harness.services.redis_server import RedisServer, running_redis
from harness.sites import certificate
from harness.tied import tied
from swarm.errors import ConfigurationError, QueueUnreachable
from swarm.model import RefusalCode
from swarm.queue import open_queue
from swarm.queue.redis_link import read_redis_url
from swarm.queue.redis_queue import RedisQueue
from swarm.system.process.extras import install_hint
from swarm.wire import Dedupe, NewTask
from tests.ports.leases import LEASE_S, expire_in_redis

_numbers = itertools.count(1)


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, needs_redis: None) -> Iterator[RedisServer]:
    with running_redis(tmp_path_factory.mktemp("redis")) as opened:
        yield opened


@pytest.fixture
def name() -> str:
    return f"pages{next(_numbers)}"


@pytest.fixture
def queue(server: RedisServer, name: str) -> Iterator[RedisQueue]:
    with open_test_queue(server, name) as queue:
        yield queue


def open_test_queue(server: RedisServer, name: str, **options: object) -> RedisQueue:
    query = "".join(f"&{option}={value}" for option, value in options.items())
    queue = open_queue(f"{server.url}?queue={name}{query}")
    assert isinstance(queue, RedisQueue)
    return queue


def urls(queue: RedisQueue) -> list[str]:
    popped = []
    while (delivery := queue.pop()) is not None:
        popped += delivery.task.urls
    return popped


def test_retries_follow_new_tasks_regardless_of_priority(queue: RedisQueue) -> None:
    queue.push(NewTask(kind="fetch", urls=("https://site.test/retry",), priority=9))
    tried = queue.pop()
    assert tried is not None
    queue.nack(tried, reason="timeout")
    queue.push(NewTask(kind="fetch", urls=("https://site.test/fresh",), priority=0))
    assert urls(queue) == ["https://site.test/fresh", "https://site.test/retry"]


def test_killed_consumer_loses_no_tasks(server: RedisServer, name: str) -> None:
    with open_test_queue(server, name, visible=f"{LEASE_S}s") as queue:
        ids = queue.batch_submit(f"https://site.test/{number}" for number in range(20))
        greedy = (
            "import sys, time\nfrom swarm.queue import open_queue\n"
            "queue = open_queue(sys.argv[1])\n"
            "while True:\n    print(queue.pop(wait_s=60).id, flush=True)\n"
        )
        consumer = subprocess.Popen(
            tied([sys.executable, "-c", greedy, f"{server.url}?queue={name}&visible={LEASE_S}s"]),
            stdout=subprocess.PIPE,
            text=True,
            cwd=PROJECT,
        )
        assert consumer.stdout is not None
        taken = [consumer.stdout.readline().strip() for _ in range(5)]
        consumer.kill()
        consumer.wait(TEST_TIMEOUT_S)
        consumer.stdout.close()
        assert set(taken) <= set(ids)
        done = []
        while len(done) < len(ids):
            expire_in_redis(server, name)
            delivery = queue.pop(wait_s=TEST_TIMEOUT_S)
            assert delivery is not None
            assert queue.ack(delivery) is None
            done.append(delivery.id)
        assert sorted(done) == sorted(ids)
        assert queue.stats().done == 20


def test_poison_task_becomes_dead_letter(server: RedisServer, name: str) -> None:
    with open_test_queue(server, name, visible=f"{LEASE_S}s", deliveries=2) as queue:
        task = queue.push("https://site.test/poison")
        for _ in range(2):
            assert queue.pop() is not None
            expire_in_redis(server, name)
        assert queue.stats().dead == 1
        (letter,) = queue.dead()
        assert (letter.id, letter.reason, letter.deliveries) == (task, "worker_lost", 2)
        assert "https://site.test/poison" in letter.message


def test_revived_dead_letters_keep_their_priority(server: RedisServer, name: str) -> None:
    with open_test_queue(server, name, deliveries=1) as queue:
        for path, priority in (("late", 2), ("urgent", 8)):
            queue.push(NewTask(kind="fetch", urls=(f"https://site.test/{path}",), priority=priority))
        server.client.lpush(name, "rubbish")
        for _ in range(2):
            delivery = queue.pop()
            assert delivery is not None
            queue.nack(delivery, reason="dns")
        assert (queue.pop(), queue.stats().dead) == (None, 3)
        assert queue.revive() == 3
        assert urls(queue) == ["https://site.test/urgent", "https://site.test/late"]
        assert [letter.reason.partition(":")[0] for letter in queue.dead()] == ["malformed"]
        assert queue.revive(0) == 0


@pytest.mark.parametrize(
    ("front", "push", "expected"),
    [
        ("right", "lpush", ["https://site.test/1", "https://site.test/2", "https://site.test/3"]),
        ("left", "rpush", ["https://site.test/1", "https://site.test/2", "https://site.test/3"]),
    ],
)
def test_inbox_list_is_drained_in_order(
    server: RedisServer, name: str, front: str, push: str, expected: list[str]
) -> None:
    for number in (1, 2, 3):
        getattr(server.client, push)(name, f"https://site.test/{number}")
    with open_test_queue(server, name, front=front) as queue:
        assert len(queue) == 3
        assert [line for line in queue.export() if b"/1" in line]
        assert urls(queue) == expected
        assert server.client.exists(name) == 0
        assert queue.in_flight() == 3


def test_inbox_can_be_a_set_or_sorted_set(server: RedisServer, name: str) -> None:
    server.client.sadd(name, "https://site.test/a", "https://site.test/b")
    with open_test_queue(server, name) as queue:
        assert sorted(urls(queue)) == ["https://site.test/a", "https://site.test/b"]
        server.client.zadd(name, {"https://site.test/low": 1, "https://site.test/high": 10})
        assert urls(queue) == ["https://site.test/high", "https://site.test/low"]


def test_priority_in_third_party_json_is_respected(server: RedisServer, name: str, queue: RedisQueue) -> None:
    server.client.lpush(name, "https://site.test/plain", '{"url": "https://site.test/urgent", "priority": 9}')
    assert urls(queue) == ["https://site.test/urgent", "https://site.test/plain"]


def test_malformed_messages_become_dead_letters(server: RedisServer, name: str, queue: RedisQueue) -> None:
    bad = [b"rubbish", b"\x80\x05pickled", b"\xff\xfe", b'{"url": 5}', b'{"a":' + b"[" * 5_000, b"x" * 80_000]
    server.client.lpush(name, *bad, b"https://site.test/good")
    assert urls(queue) == ["https://site.test/good"]
    reasons = [letter.reason for letter in queue.dead()]
    assert len(reasons) == len(bad)
    assert all(reason.startswith("malformed: ") for reason in reasons)
    assert any("pickled" in reason for reason in reasons)


def test_wrong_key_type_error_names_the_key(server: RedisServer, name: str, queue: RedisQueue) -> None:
    server.client.xadd(name, {"url": "https://site.test/"})
    with pytest.raises(ConfigurationError, match=f"{name} holds a stream"):
        queue.pop()


def test_connection_error_includes_address_and_reason() -> None:
    port = free_port()
    with pytest.raises(QueueUnreachable) as excinfo:
        open_queue(f"redis://:hunter2@127.0.0.1:{port}/3?queue=pages")
    assert excinfo.value.address == f"redis://127.0.0.1:{port}/3"
    assert "refused" in excinfo.value.reason
    assert "no other queue" in str(excinfo.value.hint)
    assert "hunter2" not in f"{excinfo.value!r} {excinfo.value} {excinfo.value.hint}"


def test_authentication_error_hides_password(server: RedisServer) -> None:
    with pytest.raises(QueueUnreachable, match="127") as excinfo:
        open_queue(server.url.replace("redis://", "redis://:hunter2@"))
    assert "hunter2" not in f"{excinfo.value} {excinfo.value.hint}"


def test_displayed_url_hides_credentials() -> None:
    where = read_redis_url("rediss://bob:hunter2@redis.example?queue=a%2Fb", known=("queue",))
    assert where.shown == "rediss://redis.example:6379"
    assert where.options == {"queue": "a/b"}
    assert "hunter2" not in repr(where)


def test_missing_redis_package_gives_install_hint(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "redis", None)
    with pytest.raises(ConfigurationError, match="is not installed") as excinfo:
        open_queue("redis://127.0.0.1")
    assert excinfo.value.hint == install_hint("redis")


@pytest.mark.redis
def test_queue_recovers_after_redis_restart(tmp_path: Path) -> None:
    with running_redis(tmp_path) as server, open_test_queue(server, "pages") as queue:
        queue.push("https://site.test/before")
        held = queue.pop()
        assert held is not None
        server.kill()
        with pytest.raises(QueueUnreachable):
            queue.push("https://site.test/during", task_id="the-same")
        server.start()
        queue.push("https://site.test/during", task_id="the-same")
        assert queue.ack(held) is None
        assert urls(queue) == ["https://site.test/during"]


def test_invalid_queue_name_is_rejected(server: RedisServer) -> None:
    for bad in ("a{b}", "x" * 300, ""):
        with pytest.raises(ConfigurationError):
            open_test_queue(server, bad)


def test_oversized_message_is_truncated(server: RedisServer, queue: RedisQueue) -> None:
    server.client.lpush(queue.name, b"{" + b"x" * 3_000_000)
    (taken,) = queue.take_raw(1)
    assert len(taken.message) < 100_000
    queue.bury(taken, "too long")
    (letter,) = queue.dead()
    assert len(letter.message) < 100_000


def test_externally_deleted_message_becomes_dead_letter(server: RedisServer, queue: RedisQueue) -> None:
    queue.push("https://site.test/gone")
    server.client.delete(f"{{{queue.name}}}:tasks")
    queue.push("https://site.test/next")
    assert urls(queue) == ["https://site.test/next"]
    (letter,) = queue.dead()
    assert letter.message == ""
    assert queue.revive() == 1  # harmless: the next pop makes it a dead letter again
    assert urls(queue) == []


@pytest.mark.parametrize(
    "metadata",
    [
        b"not json",
        b"7",
        b"{}",
        b'{"rank":"high","n":0}',
        b'{"rank":99,"n":0}',
        b'{"rank":4,"n":NaN}',
        b'{"rank":4,"n":0,"token":[]}',
        b'{"rank":4,"n":0,"key":"k"}',
        b"[" * 5_000,
    ],
    ids=lambda metadata: repr(metadata[:24]),
)
def test_task_with_corrupt_metadata_becomes_dead_letter(
    server: RedisServer, queue: RedisQueue, name: str, metadata: bytes
) -> None:
    first, damaged, last = queue.batch_submit(f"https://site.test/{number}" for number in range(3))
    server.client.hset(f"{{{name}}}:about", damaged, metadata)
    assert urls(queue) == ["https://site.test/0", "https://site.test/2"]
    (letter,) = queue.dead()
    assert (letter.id, letter.reason) == (damaged, "damaged: the task's metadata is corrupt")
    assert "https://site.test/1" in letter.message
    assert queue.damaged == 1
    assert queue.revive() == 1
    assert urls(queue) == ["https://site.test/1"]
    assert {first, last} & {letter.id for letter in queue.dead()} == set()


def test_corrupt_metadata_invalidates_only_its_own_delivery(server: RedisServer, name: str) -> None:
    with open_test_queue(server, name, visible=f"{LEASE_S}s") as queue:
        queue.batch_submit(f"https://site.test/{number}" for number in range(3))
        held = [queue.pop() for _ in range(3)]
        assert all(held)
        server.client.hset(f"{{{name}}}:about", held[0].id, b"\xff")  # type: ignore[union-attr]
        server.client.hset(f"{{{name}}}:about", held[1].id, b"")  # type: ignore[union-attr]
        refusal = queue.ack(held[0])  # type: ignore[arg-type]
        assert refusal is not None
        assert refusal.code is RefusalCode.LEASE_EXPIRED
        assert queue.ack(held[2]) is None  # type: ignore[arg-type]
        expire_in_redis(server, name)
        assert queue.stats().in_flight == 0
        assert (queue.stats().done, queue.stats().dead) == (1, 2)


def test_corrupt_task_releases_its_dedupe_key(server: RedisServer, queue: RedisQueue, name: str) -> None:
    task = NewTask(kind="fetch", urls=("https://site.test/",), dedupe=Dedupe(key="k", ttl_s=1000.0))
    lost = queue.push(task)
    server.client.hset(f"{{{name}}}:about", lost, b"rubbish")
    assert queue.pop() is None
    again = queue.push(task)
    assert again != lost
    assert urls(queue) == ["https://site.test/"]


def test_corrupt_dead_letters_and_counters_do_not_block_queue(
    server: RedisServer, queue: RedisQueue, name: str
) -> None:
    queue.push("https://site.test/")
    tried = queue.pop()
    assert tried is not None
    queue.bury(tried, "malformed: by hand")
    server.client.rpush(f"{{{name}}}:dead", b"rubbish", b'{"id":7}', b"null")
    assert [letter.reason for letter in queue.dead()] == ["malformed: by hand", "damaged", "damaged", "damaged"]
    assert queue.revive(10) == 1
    server.client.hset(f"{{{name}}}:totals", mapping={"done": "many", "arrivals": "x", "dead": "", "damaged": "?"})
    queue.push("https://site.test/again")
    again = [queue.pop(), queue.pop()]
    assert [delivery.task.urls for delivery in again if delivery] == [
        ("https://site.test/",),
        ("https://site.test/again",),
    ]
    assert queue.ack(again[0]) is None  # type: ignore[arg-type]
    assert queue.stats().pending == 0


@pytest.mark.parametrize(
    "password",
    ["hunter2#", "hunter2/x", "12/hunter2", "12?hunter2", "[hunter2]", "a@b/hunter2", "12?hunter2=", "/hunter2?a=b"],
)
def test_unencoded_password_gets_a_hint_and_stays_hidden(password: str) -> None:
    with pytest.raises(ConfigurationError) as excinfo:
        read_redis_url(f"redis://bob:{password}@127.0.0.1:6379/0?queue=pages", known=("queue",))
    assert "percent-encode" in str(excinfo.value.hint)
    assert "hunter2" not in "".join(traceback.format_exception(excinfo.value))


@pytest.mark.redis
def test_queue_connects_by_socket_and_with_a_private_ca(tmp_path: Path) -> None:
    certificate(tmp_path, "127.0.0.1")
    pem, port = str(tmp_path / "certificate.pem"), free_port()
    tls = ("--tls-port", str(port), "--tls-cert-file", pem, "--tls-key-file", pem, "--tls-ca-cert-file", pem)
    url = f"rediss://127.0.0.1:{port}?queue=pages&ssl_certfile={pem}"
    with tempfile.TemporaryDirectory() as short, running_redis(tmp_path, *tls, "--unixsocket", f"{short}/redis.sock"):
        with open_queue(f"unix://{short}/redis.sock?queue=pages") as queue:
            queue.import_(["https://example.com/"])
        with open_queue(f"{url}&ssl_ca_certs={pem}") as queue:
            assert len(queue) == 1
        with pytest.raises(QueueUnreachable, match="certificate"):
            open_queue(url)
        with pytest.raises(ConfigurationError, match="cannot read"):
            open_queue(f"{url}&ssl_ca_certs={pem}.missing")
