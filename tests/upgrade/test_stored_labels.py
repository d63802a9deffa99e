"""Tasks and schedules of 0.7.0 still run, although they require labels that workers no longer send."""

import json

import pytest

from tests.upgrade.store_crawls import ROOT_OPTIONS, WORKER_OPTIONS
from tests.upgrade.store_functions import find_job
from tests.upgrade.store_labels import SCHEDULES, Shop
from tests.upgrade.test_functions import LEDGERS, open_recorded_swarm

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("recorded-labels")]

ROWS = [
    {"price": 3.1, "notes": ["malty", "dark"], "heading": "# *Assam*", "name": "Assam", "sku": "SKU-Assam"},
    {"price": 5.5, "notes": ["grassy"], "heading": "# *Sencha*", "name": "Sencha", "sku": "SKU-Sencha"},
]


def check_rows(root, job):
    assert root.api.wait_done(job)["counts"] == {"completed": len(ROWS)}
    rows = map(json.loads, root.scene.swarm("results", job).splitlines())
    assert [{name: row[name] for name in ROWS[0]} for row in rows] == ROWS


@pytest.mark.parametrize("ledger", LEDGERS)
def test_jobs_finish_and_schedules_run_again(request, ledger):
    with Shop(), open_recorded_swarm(request, "format_8.labels.tar.xz", ledger, ROOT_OPTIONS) as root:
        root.scene.worker(root, *WORKER_OPTIONS, name="alice")

        for name in ("list", *SCHEDULES):
            check_rows(root, find_job(root, name)["id"])
        for name in SCHEDULES:
            check_rows(root, root.scene.swarm("schedule", "run", name).strip())
