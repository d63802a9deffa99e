"""A pool's periodic count of its workers."""

from types import SimpleNamespace

import pytest

from swarm.apps.programs.job.census import WorkerCensus
from swarm.apps.programs.placement import Placement
from swarm.content.calls import ISOLATED_LABEL
from swarm.content.environment import OWN_PYTHON, PYTHON_LABEL_PREFIX
from swarm.wire.workers import KindSupport

PYTHON_LABEL = PYTHON_LABEL_PREFIX + OWN_PYTHON


def create_census(count):
    """Return a census, and a run whose root answers with a function."""
    pool = SimpleNamespace(processes=SimpleNamespace(max_workers=1), placement=Placement.BOTH)
    job = SimpleNamespace(labels=(), trusted_only=False)
    run = SimpleNamespace(client=SimpleNamespace(kind_support=count))
    return WorkerCensus(pool, job, SimpleNamespace(shared=())), run


@pytest.mark.parametrize("is_isolated", [True, False])
def test_calls_return_from_an_isolated_worker_that_drops_its_python_between_two_counts(is_isolated):
    own_labels = {PYTHON_LABEL, ISOLATED_LABEL} if is_isolated else {PYTHON_LABEL}

    def count(_kind, labels, trusted):
        instances = ("worker/1",) if own_labels.issuperset(labels) else ()
        own_labels.discard(PYTHON_LABEL)
        return KindSupport(workers=len(instances), instances=instances)

    census, run = create_census(count)

    census.recount(run)
    census.recount(run)

    assert census.lacks_python == is_isolated


def test_a_slow_first_answer_does_not_remain_the_estimate_of_a_round_trip(monkeypatch):
    now_s, delays_s = 0.0, [0.5]

    def count(_kind, labels, trusted):
        nonlocal now_s
        now_s += delays_s.pop() if delays_s else 0.125
        return KindSupport(workers=1, instances=("worker/1",), may_send_code=True)

    for module in ("census", "reuse"):
        monkeypatch.setattr(f"swarm.apps.programs.job.{module}.time", SimpleNamespace(monotonic=lambda: now_s))
    census, run = create_census(count)

    census.count_suitable(run)
    assert census.round_trip_s == 0.5
    census.recount(run)
    assert census.round_trip_s == 0.125
    delays_s.append(0.5)
    census.count_suitable(run)
    assert census.round_trip_s == 0.125
