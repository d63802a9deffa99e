"""A pool's periodic count of its workers."""

from types import SimpleNamespace

import pytest

from swarm.apps.programs.job.census import WorkerCensus
from swarm.apps.programs.placement import Placement
from swarm.content.calls import ISOLATED_LABEL
from swarm.content.environment import OWN_PYTHON, PYTHON_LABEL_PREFIX
from swarm.wire.workers import KindSupport

PYTHON_LABEL = PYTHON_LABEL_PREFIX + OWN_PYTHON


@pytest.mark.parametrize("is_isolated", [True, False])
def test_calls_return_from_an_isolated_worker_that_drops_its_python_between_two_counts(is_isolated):
    own_labels = {PYTHON_LABEL, ISOLATED_LABEL} if is_isolated else {PYTHON_LABEL}

    def count(_kind, labels, trusted):
        instances = ("worker/1",) if own_labels.issuperset(labels) else ()
        own_labels.discard(PYTHON_LABEL)
        return KindSupport(workers=len(instances), instances=instances)

    pool = SimpleNamespace(processes=SimpleNamespace(max_workers=1), placement=Placement.BOTH)
    job = SimpleNamespace(labels=(), trusted_only=False)
    census = WorkerCensus(pool, job, SimpleNamespace(shared=()))
    run = SimpleNamespace(client=SimpleNamespace(kind_support=count))

    census.recount(run)
    census.recount(run)

    assert census.lacks_python == is_isolated
