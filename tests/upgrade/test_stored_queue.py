"""A queue export of 0.6.0 imports with its results, and only its unfinished tasks run."""

import json

import pytest

from harness.scene import until
from tests.upgrade.pool_program import CALLS_BEFORE_STALL, TEXTS
from tests.upgrade.recordings import extract_recording
from tests.upgrade.snapshot import without_new_fields
from tests.upgrade.store_functions import PROGRAM, ROOT_OPTIONS, WORKER_OPTIONS, find_job
from tests.upgrade.store_queue import ALLOW_PRIVATE, EXPORT, RESULTS, Shop, operate, read_results
from tests.upgrade.test_functions import digest, list_calls_run_by, read_values


@pytest.mark.slow
def test_imported_jobs_keep_their_results_and_finish(scene):
    home = scene.directory
    extract_recording("release_0.6.0.queue.tar.xz", home)
    recorded = json.loads((home / RESULTS).read_text())
    root = scene.root(*ROOT_OPTIONS, *ALLOW_PRIVATE, "--host-rate", "0")

    with Shop() as shop:
        operate(root, "queue", "import", str(home / EXPORT))
        assert without_new_fields(read_results(root), recorded) == recorded

        crawl = find_job(root, "tea")["id"]
        calls = find_job(root, "interrupted")["id"]
        root.api.call("POST", f"/v1/jobs/{calls}/resume").ok()  # a pool's job is imported paused
        scene.worker(root, *WORKER_OPTIONS, *ALLOW_PRIVATE, "--tasks", str(home / PROGRAM), name="alice")
        root.api.wait_done(crawl)
        until(lambda: root.api.job(calls)["counts"] == {"completed": len(TEXTS)}, "the remaining calls")

    rows = map(json.loads, scene.swarm("results", crawl).splitlines())
    assert [row["price"] for row in rows] == ["3.10", "4.00", "9.95", "5.50"]
    assert shop.requested == ["/robots.txt", "/matcha", "/sencha"]
    assert read_values(root, calls) == dict(enumerate(map(digest, TEXTS)))
    assert list_calls_run_by(root, calls, "0.6.0") == list(range(CALLS_BEFORE_STALL))
