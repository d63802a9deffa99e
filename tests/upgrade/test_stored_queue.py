"""A queue export imports with its results, and only its unfinished tasks run."""

import json

import pytest

from harness.scene import until
from tests.upgrade.pool_program import CALLS_BEFORE_STALL, TEXTS
from tests.upgrade.recordings import extract_recording
from tests.upgrade.snapshot import check_response
from tests.upgrade.store_functions import PROGRAM, ROOT_OPTIONS, WORKER_OPTIONS, find_job
from tests.upgrade.store_queue import ALLOW_PRIVATE, EXPORT, RESULTS, Shop, operate, read_results
from tests.upgrade.test_functions import digest, list_calls_run_by, read_values

ARCHIVES = {"0.6.0": "release_0.6.0.queue.tar.xz", "0.7.0": "format_8.queue.tar.xz"}


@pytest.mark.slow
@pytest.mark.xdist_group("recorded-queue")
@pytest.mark.parametrize("version", ARCHIVES)
def test_imported_jobs_keep_their_results_and_finish(version, scene):
    home = scene.directory
    extract_recording(ARCHIVES[version], home)
    recorded = json.loads((home / RESULTS).read_text())
    root = scene.root(*ROOT_OPTIONS, *ALLOW_PRIVATE, "--host-rate", "0")

    with Shop() as shop:
        operate(root, "queue", "import", str(home / EXPORT))
        check_response(read_results(root), recorded)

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
    assert list_calls_run_by(root, calls, version) == list(range(CALLS_BEFORE_STALL))
