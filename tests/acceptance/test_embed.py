"""A test of the embedded worker example in the docs."""

from __future__ import annotations

import json
import sys

from tests.acceptance.harness import PROJECT, Scene, until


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
