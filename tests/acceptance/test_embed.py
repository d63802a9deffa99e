"""A test of the embedded worker example in the docs."""

from __future__ import annotations

import json
import sys
from typing import Any

import pytest

from harness.preloaded import run as run_command
from harness.scene import PROJECT, Scene, until
from swarm.client import Client, Result
from swarm.wire import NewTask


@pytest.mark.exhaustive
def test_embedded_worker_example_counts_words(scene: Scene) -> None:
    site = scene.site("--pages", "3")
    root = scene.root("--host-rate", "0", "--p2p", "off", "--allow-private", "on")
    urls = [f"{site}/item/{number}" for number in (1, 2, 3)]
    job = root.api.submit([{"kind": "crawl", "urls": [url]} for url in urls])["job"]
    example = scene.start(
        "example",
        [
            *(sys.executable, str(PROJECT / "docs" / "examples" / "count_words.py"), root.join_link),
            *("--data", str(scene.directory / "example-data"), "--allow-private"),
        ],
    )
    assert root.api.wait_done(job, guard=[example])["counts"] == {"completed": 3}

    output = scene.directory / "found.jsonl"
    scene.swarm("results", job, "-o", str(output))
    records = [json.loads(line) for line in output.read_text().splitlines()]
    assert sorted(record["page"] for record in records) == urls
    assert all(record["words"] > 3 for record in records)

    def has_reported_stats() -> bool:
        (worker,) = root.api.workers()
        return "crawl" in worker["kinds"] and worker["stats"].get("tasks_done") == 3

    until(has_reported_stats, "the worker to report its statistics")
    assert example.stop() == 0
    assert {entry["level"] for entry in example.events()} <= {"info", "warning"}
    assert example.events("session_opened"), "an embedded worker should log to standard error"
    assert example.out.read_text().splitlines()[0].startswith("Joined ")


UNRULY = """
import sys, threading
from pathlib import Path
from swarm.worker import Worker
from swarm.worker.settings import WorkerSettings

async def save(task, tools):
    return [(await tools.store(data)).cid for data in (b"small", bytes(3_000_000))]

Worker(
    sys.argv[1],
    settings=WorkerSettings(data=Path(sys.argv[2]), slots=50, mdns=False, keep_results=False),
    hang=lambda task, tools: threading.Event().wait(),
    leave=lambda task, tools: sys.exit(2),
    answer=lambda task, tools: 42,
    save=save,
).run()
"""


@pytest.mark.slow
def test_embedded_worker_survives_its_functions_and_delivers_their_files(scene: Scene) -> None:
    root = scene.root("--host-rate", "0")
    worker = scene.start("unruly", [sys.executable, "-c", UNRULY, root.join_link, str(scene.directory / "data")])

    def run(client: Client, kind: str, count: int = 1, **fields: Any) -> list[Result]:
        urls = [f"http://{kind}{number}.invalid/" for number in range(count)]
        job = client.submit([NewTask(kind=kind, urls=(url,), max_attempts=1, **fields) for url in urls]).job
        root.api.wait_done(job, guard=[worker])
        return list(client.results(job))

    with Client(root.url, root.operator_key) as client:
        assert [result.reason for result in run(client, "hang", 45, max_run_s=0.1)] == ["run_too_long"] * 45
        assert run(client, "leave")[0].reason == "executor_error"
        assert run(client, "answer", max_run_s=20)[0].records == ({"result": 42},)
        cids = run(client, "save")[0].records[0]["result"]
        assert worker.stop() == 0
        assert run_command("swarm-root", "gc", "--data", str(root.data), "--min-age", "0s").returncode == 0
        assert [client.content(cid) for cid in cids] == [b"small", bytes(3_000_000)]
