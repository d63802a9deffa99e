"""A pool's periodic count of its workers."""

from types import SimpleNamespace

import pytest

from swarm.apps.programs.job.swarms import OtherMachines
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

    place = object.__new__(OtherMachines)
    vars(place).update(job_options=SimpleNamespace(labels=(), trusted_only=False), gaps=object(), stragglers=None)
    vars(place).update(max_running=1, _labels=(PYTHON_LABEL,), _isolation={})
    run = SimpleNamespace(client=SimpleNamespace(kind_support=count))

    place.recount(run)
    place.recount(run)

    assert place.lacks_python == is_isolated
