"""Crawl-delay and Retry-After across a swarm of real processes."""

from __future__ import annotations

import contextlib
import json
import signal
from collections.abc import Iterator, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from harness.exactly_once import assert_finished_once
from harness.scene import Root, Scene, Worker, until
from harness.services.kubo import Kubo, running_kubo
from harness.services.postgres import Postgres
from harness.two_roots import second_root

CRAWL_DELAY_S = 2.0
PAGES = 12
#: The number of workers killed while holding a task. The last one is restarted immediately.
KILLED = 3
#: The site and the ledger share a clock, but reported times are rounded.
ROUNDING_S = 0.001


@pytest.fixture
def kubo(tmp_path: Path, needs_kubo: None) -> Iterator[Kubo]:
    with running_kubo(tmp_path / "kubo") as daemon:
        yield daemon


def page(url: str, **more: Any) -> dict[str, Any]:
    return {"kind": "scrape", "urls": [url], "spec": {"extract": {"title": "h1::text"}}, **more}


@pytest.mark.parametrize("count", [5, pytest.param(10, marks=pytest.mark.exhaustive)])
def test_crawl_delay_holds_across_roots_and_worker_crashes(
    scene: Scene, postgres: Postgres, kubo: Kubo, count: int
) -> None:
    log = scene.directory / "requests.jsonl"
    site = scene.site(
        *("--pages", str(PAGES), "--delay", "0.7", "--crawl-delay", str(CRAWL_DELAY_S), "--log", str(log))
    )
    options = (
        *("--ledger", postgres.new_database(), "--ipfs", kubo.multiaddr, "--p2p", "off"),
        *("--host-rate", "50", "--allow-private", "on", "--first-lease", "3"),
    )
    one = scene.root(*options, name="one")
    two = second_root(scene, one, *options)
    worker_options = ("--slots", "2", "--allow-private", "on", "--p2p", "off")
    workers = [
        scene.worker((one, two)[number % 2], *worker_options, name=f"worker-{number}", wait=False)
        for number in range(count)
    ]
    for worker in workers:
        worker.wait_listed()
    urls = [f"{site}/item/{number}" for number in range(1, PAGES + 1)]
    job = one.api.submit([page(url, max_attempts=9) for url in urls])["job"]

    killed: list[Worker] = []
    seen = len(_read_requests(log))
    while len(killed) < KILLED:
        until(lambda seen=seen: len(_read_requests(log)) > seen, "a worker to be at the site")
        with _frozen(scene):  # the response is pending or has just been sent
            requests = _read_requests(log)
            seen = len(requests)
            holder = _holder(two, job, workers, requests[-1]["path"])
            if holder is not None:
                holder.kill()
                killed.append(holder)
    killed[-1].start()

    assert two.api.wait_done(job)["counts"] == {"completed": PAGES}
    histories = [one.api.history(task["id"]) for task in one.api.tasks_of(job)]
    for history in histories:
        assert_finished_once(history)
    request_times = [entry["at"] for entry in _read_requests(log)]
    gaps_s = [later - earlier for earlier, later in pairwise(request_times)]
    print(f"{len(request_times)} requests, {min(gaps_s):.3f} s apart at least")
    assert len(request_times) >= PAGES
    assert min(gaps_s) >= CRAWL_DELAY_S - ROUNDING_S
    events = [event for history in histories for event in history]
    ends = [event["at"] for event in events if event.get("source") == "active" != event["to"]]
    lost = [event for event in events if event["move"] == "lease_expired"]
    assert len(lost) >= KILLED - 1
    for at in request_times:  # the delay also applies after a lease ends for any reason
        assert not [end for end in ends if end - ROUNDING_S < at < end + CRAWL_DELAY_S - ROUNDING_S]


def _read_requests(log: Path) -> list[dict[str, Any]]:
    """Return the site's request log without robots.txt."""
    lines = [json.loads(line) for line in log.read_text().splitlines()]
    return [line for line in lines if line["path"] != "/robots.txt"]


@contextlib.contextmanager
def _frozen(scene: Scene) -> Iterator[None]:
    """Suspend the site's process."""
    (site,) = [process for process in scene.running if process.name == "site"]
    site.signal(signal.SIGSTOP)
    try:
        yield
    finally:
        site.signal(signal.SIGCONT)


def _holder(root: Root, job: str, workers: Sequence[Worker], path: str) -> Worker | None:
    """Return the live worker that holds the task for a path."""
    active = root.api.call("GET", "/v1/tasks", job=job, status="active", limit=10).ok()["items"]
    holding = {task["assignee"] for task in active if task["urls"][0].endswith(path)}
    return next((worker for worker in workers if worker.address in holding and worker.process.alive), None)


@pytest.mark.slow
def test_huge_retry_after_pauses_its_worker_for_an_hour_and_others_for_five_minutes(scene: Scene) -> None:
    site = scene.site("--pages", "3")
    root = scene.root("--host-rate", "0", "--p2p", "off", "--allow-private", "on")
    worker_options = ("--slots", "4", "--allow-private", "on", "--p2p", "off")
    alice = scene.worker(root, *worker_options, name="alice")
    expected = {
        "/status/429?retry_after=1000000000": "blocked",
        "/status/429?retry_after=Fri,%2031%20Dec%209999%2023:59:59%20GMT": "blocked",
        "/status/503?retry_after=1e999": "http_5xx",
        "/status/403?retry_after=-1%20soon": "forbidden",
    }
    job = root.api.submit([page(f"{site}{path}", max_attempts=1) for path in expected])["job"]
    assert root.api.wait_done(job, guard=[alice.process])["counts"] == {"failed": len(expected)}
    reasons = {task["urls"][0].removeprefix(site): task["reason"] for task in root.api.tasks_of(job)}
    assert reasons == expected
    assert not [event for event in alice.process.events() if "malformed" in json.dumps(event)]

    later = root.api.submit([page(f"{site}/item/1")])
    task = later["tasks"][0]["id"]
    (refusal,) = _refusals(root, task)
    assert refusal["code"] == "cooling_off"
    assert 3_000 < refusal["retry_after_s"] <= 3_600
    scene.worker(root, *worker_options, name="bob")
    held = until(lambda: [one for one in _refusals(root, task) if one["code"] == "host_held"], "bob's refusal")
    assert 0 < held[0]["retry_after_s"] <= 300


def _refusals(root: Root, task: str) -> list[dict[str, Any]]:
    explanation = root.api.call("GET", f"/v1/tasks/{task}/why").ok()
    return [worker["refusal"] for worker in explanation["workers"]]
