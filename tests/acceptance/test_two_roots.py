"""Tests of two roots that share a PostgreSQL ledger and a Kubo node."""

from __future__ import annotations

import itertools
import json
import os
import random
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

from harness.exactly_once import assert_finished_once
from harness.free_port import free_port
from harness.preloaded import run
from harness.scene import Root, Scene, Worker, noop, until
from harness.services.kubo import Kubo, running_kubo
from harness.services.postgres import Postgres, postgres_cluster
from harness.sites import ReceivedRequest, open_site, reply
from harness.two_roots import _share_swarm, second_root
from rendezvous.ledger.db.engine import open_reading_engine
from rendezvous.ledger.reader import LedgerReader
from tests.acceptance.submitter import Submitter

#: Set the variable to try other kills.
SEED = int(os.environ.get("KILLS_SEED", "1"))
SUBMISSIONS = 40
WORKERS = ("alice", "bob", "carol", "dave", "erin", "frank")


@pytest.fixture
def own_postgres(needs_postgres: None) -> Iterator[Postgres]:
    """Start a dedicated cluster that the test may crash."""
    with postgres_cluster(durable=True) as cluster:
        yield cluster


@pytest.fixture
def kubo(tmp_path: Path, needs_kubo: None) -> Iterator[Kubo]:
    with running_kubo(tmp_path / "kubo") as daemon:
        yield daemon


def test_swarm_survives_loss_of_one_root(scene: Scene, postgres_database: str, kubo: Kubo) -> None:
    options = ("--ledger", postgres_database, "--ipfs", kubo.multiaddr, "--host-rate", "0")
    one = scene.root(*options, name="one")
    two = second_root(scene, one, *options)

    def swarm_of(root: Root) -> dict[str, list[str]]:
        swarm: dict[str, list[str]] = json.loads(root.api.call("GET", "/settings").raw)["data"]["swarm"]
        return swarm

    for root in (one, two):
        until(lambda root=root: len(swarm_of(root)["doors"]) == 2, "both roots to be advertised")
    assert set(swarm_of(one)["doors"]) == {one.url, two.url}
    assert len(set(swarm_of(one)["roots"])) == 2

    alice = scene.worker(one, "--slots", "8", name="alice")
    known = one.api.submit([noop()])["job"]
    one.api.wait_done(known)
    assert "warnings" not in two.api.submit([noop()])  # the other root has a suitable worker
    until(lambda: alice.address in [worker["address"] for worker in two.api.workers()], "two to know one's worker")
    job = two.api.submit([noop() for _ in range(20)])["job"]  # submitted to one root, run through the other
    assert one.api.wait_done(job)["counts"] == {"completed": 20}
    job = one.api.submit([noop(sleep_s=0.2) for _ in range(60)])["job"]
    one.kill()
    assert two.api.wait_done(job)["counts"] == {"completed": 60}
    until(lambda: swarm_of(two)["doors"] == [two.url], "the dead root to be delisted")
    later = two.api.submit([noop(more={"not_before_s": 0.5})])["job"]  # needs the reaper role
    assert two.api.wait_done(later)["counts"] == {"completed": 1}


def test_commands_move_to_the_second_root(scene: Scene, postgres_database: str, kubo: Kubo) -> None:
    options = ("--ledger", postgres_database, "--ipfs", kubo.multiaddr, "--host-rate", "0", "--p2p", "off")
    one = scene.root(*options, "--allow-private", "on", name="one")
    two = second_root(scene, one, *options, "--allow-private", "on")
    until(lambda: two.url.encode() in one.api.call("GET", "/settings").raw, "both roots to be advertised")
    scene.worker(one, "--allow-private", "on", "--p2p", "off", name="alice")
    login = {"SWARM_URL": one.url, "SWARM_KEY": one.operator_key, "SWARM_PROFILE": str(scene.directory / "cli.json")}
    output = scene.directory / "rows.jsonl"

    def page(number: int, _: ReceivedRequest) -> Iterator[bytes]:
        if number == 5:
            until((scene.directory / "cli.roots.json").exists, "the command to learn of the second root")
            one.kill()
        yield reply(f'<h1>Tea {number}</h1><a href="/{min(number + 1, 9)}">next</a>'.encode())

    with open_site({f"/{number}": partial(page, number) for number in range(10)}) as site:
        crawl = run("swarm", "crawl", f"{site.url}/0", "-e", "name=h1::text", "-o", str(output), env=login)

    assert crawl.returncode == 0, crawl.stderr
    assert f"continuing at {two.url}" in crawl.stderr
    assert [json.loads(line)["name"] for line in output.read_text().splitlines()] == [f"Tea {n}" for n in range(10)]
    assert len(run("swarm", "results", env=login).stdout.splitlines()) == 10


def test_misconfigured_second_root_exits_with_reason(scene: Scene, postgres_database: str, kubo: Kubo) -> None:
    ledger = postgres_database
    one = scene.root("--ledger", ledger, "--ipfs", kubo.multiaddr, "--p2p", "off", name="one")
    shared, stranger = scene.directory / "shared", scene.directory / "stranger"
    _share_swarm(one.data, shared)

    def startup_error(data: Path, *options: str) -> str:
        bind = f"127.0.0.1:{free_port()}"
        profile = str(scene.directory / "profile.json")
        result = run("swarm-root", "run", "--data", str(data), "--bind", bind, *options, env={"SWARM_PROFILE": profile})
        assert "Traceback" not in result.stderr
        assert (result.returncode, result.stdout) in ((2, ""), (3, "")), result.stderr
        return result.stderr

    no_kubo_error = startup_error(shared, "--ledger", ledger, "--p2p", "off")
    assert f"the root at {one.url} shares this ledger, but this root would store its blocks locally" in no_kubo_error
    assert "--ipfs" in no_kubo_error
    wrong_key_error = startup_error(stranger, "--ledger", ledger, "--p2p", "off", "--ipfs", kubo.multiaddr)
    assert "belongs to the swarm with the key" in wrong_key_error
    assert "--swarm-of" in wrong_key_error
    connect_error = startup_error(stranger, "--ledger", "postgresql://root:secret@127.0.0.1:1/swarm", "--p2p", "off")
    assert "127.0.0.1:1" in connect_error
    assert "refused" in connect_error
    assert "secret" not in connect_error
    assert not (stranger / "ledger.sqlite").exists()


@pytest.mark.parametrize(("worker_count", "batch_size"), [(4, 6), pytest.param(6, 15, marks=pytest.mark.exhaustive)])
def test_tasks_complete_once_when_root_database_and_workers_are_killed(
    scene: Scene, own_postgres: Postgres, kubo: Kubo, worker_count: int, batch_size: int
) -> None:
    rng = random.Random(SEED)
    ledger = own_postgres.new_database()
    options = ("--ledger", ledger, "--ipfs", kubo.multiaddr, "--host-rate", "0", "--p2p", "off")
    one = scene.root(*options, name="one")
    two = second_root(scene, one, *options)
    workers = [
        scene.worker((one, two)[number % 2], "--p2p", "off", name=name, wait=False)
        for number, name in enumerate(WORKERS[:worker_count])
    ]
    for worker in workers:
        worker.wait_listed()
    job = one.api.submit([noop()])["job"]
    batches = [[noop(sleep_s=0.2) for _ in range(batch_size)] for _ in range(SUBMISSIONS)]
    roots = itertools.cycle((one, two))
    submitter = Submitter(job, lambda: next(roots).api, batches)
    victims = [rng.choice((one, two)), own_postgres, *rng.sample(workers, 2)]
    rng.shuffle(victims)
    for victim in victims:
        submitter.allow(SUBMISSIONS // len(victims))
        time.sleep(rng.uniform(0.0, 1.0))
        _kill_and_start(victim, down_s=rng.uniform(0.0, 2.0))
    submitter.finish()

    total = 1 + SUBMISSIONS * batch_size
    assert one.api.wait_done(job)["counts"] == {"completed": total}
    histories = _histories(ledger)
    assert len(histories) == total
    for history in histories.values():
        assert_finished_once(history)


def _histories(ledger: str) -> dict[str, list[dict[str, Any]]]:
    """Read every task's events from the database, because an API call for each would be slow."""
    engine = open_reading_engine(ledger)
    reader = LedgerReader(engine, hooks=())
    histories: dict[str, list[dict[str, Any]]] = {}
    after = 0
    while events := reader.events_after(after):
        for event in events:
            histories.setdefault(event.task, []).append(msgspec.to_builtins(event))
        after = events[-1].id
    engine.dispose()
    return histories


def _kill_and_start(victim: Root | Worker | Postgres, *, down_s: float) -> None:
    if isinstance(victim, Postgres):
        victim.crash()
        time.sleep(down_s)
        victim.start()
    else:
        victim.kill()
        time.sleep(down_s)
        victim.start()
