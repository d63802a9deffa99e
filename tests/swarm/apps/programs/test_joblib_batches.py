"""The size of joblib's batches while the backend reads ahead for workers."""

from types import SimpleNamespace

import pytest
from joblib._parallel_backends import LokyBackend

from swarm.apps.programs.joblib_backend import SwarmBackend

CALL_S = 0.011


def settle(backend, *, batches, processes):
    """Return the size that joblib reaches. It times each batch from its submission."""
    backend.parallel = SimpleNamespace(verbose=0)
    for _ in range(20):
        size = backend.compute_batch_size()
        backend.batch_completed(size, size * CALL_S * batches / processes)
    return size


@pytest.mark.parametrize(("helpers", "extra", "busy"), [(0, 12, 2), (1, 12, 3), (4, 12, 6), (16, 2, 3)])
def test_reading_ahead_does_not_shrink_the_batches(helpers, extra, busy):
    backend = SwarmBackend()
    backend._core = SimpleNamespace(own=SimpleNamespace(size=2), helping_processes=helpers, starts_here=True)
    backend._extra_batches = extra

    assert settle(backend, batches=4 + extra, processes=busy) == settle(LokyBackend(), batches=4, processes=2)
