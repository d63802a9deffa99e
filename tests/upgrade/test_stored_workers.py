"""A worker of 0.7.0 keeps its credit and its voucher, and delivers the outcomes in its journal."""

import json

import pytest

from harness.payments import REWARD
from harness.preloaded import run
from harness.scene import until
from tests.upgrade.store_crawls import ROOT_OPTIONS
from tests.upgrade.store_functions import find_job
from tests.upgrade.store_workers import ALICE_OPTIONS, CREDIT, PAID_TASKS, Shop, read_credit
from tests.upgrade.test_functions import LEDGERS, open_recorded_swarm

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("recorded-workers")]


def check_credit(root):
    """Compare the public totals, because the list of workers omits those that have been absent for an hour."""
    recorded = json.loads((root.scene.directory / CREDIT).read_text())
    alice, bob = recorded["alice"], recorded["bob"]
    contributors = root.api.call("GET", "/status.json").ok()["contributors"]
    totals = [(one.get("name"), one["tasks"], one["time_s"]) for one in contributors]
    assert totals == [("Ada's lab", PAID_TASKS, alice["time_s"]), (None, 1, bob["time_s"])]  # Bob's name is hidden


def check_delivery(root):
    """Start the worker, and return it once the root has its outcomes."""
    job = find_job(root, "undelivered")["id"]
    fences = [task["fence"] for task in root.api.tasks_of(job)]

    with Shop() as shop:
        shop.is_open.set()
        worker = root.scene.worker(root, *ALICE_OPTIONS, name="alice")
        root.api.wait_done(job)

    assert shop.requested == []
    completed, failed = root.api.tasks_of(job)
    assert [completed["fence"], failed["fence"]] == fences
    assert (failed["status"], failed["reason"]) == ("failed", "http_4xx")
    assert failed["detail"].endswith("/mate returned HTTP 404")
    assert [json.loads(row)["title"] for row in root.scene.swarm("results", job, code=4).splitlines()] == ["Assam"]
    return worker


@pytest.mark.parametrize("ledger", LEDGERS)
def test_worker_keeps_its_credit_and_voucher_and_delivers_its_outcomes(request, ledger):
    options = (*ROOT_OPTIONS, "--public-status", "on")
    with open_recorded_swarm(request, "format_8.workers.tar.xz", ledger, options) as root:
        check_credit(root)
        worker = check_delivery(root)
        until(lambda: read_credit(root)["alice"]["tasks"] == PAID_TASKS + 1, "the new credit")

    [voucher] = json.loads(run("swarm-worker", "redeem", "--show", "--data", str(worker.data)).stdout)
    assert (voucher["worker"], voucher["cumulative_wei"]) == (worker.address, str(PAID_TASKS * REWARD))
