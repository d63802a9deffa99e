"""A few seeds of the spot check simulation. ``scripts/checks/simulate_liars`` runs more."""

from __future__ import annotations

import pytest

from harness.simulation.liars import Swarm

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("settle", ["task", "channel"])
def test_only_worker_that_fabricates_rows_is_banned_and_unpaid(settle: str) -> None:
    outcome = Swarm(changes=0.3, misread=0.2, tasks=40, settle=settle).run(0)
    (liar,) = outcome.liars
    assert liar.banned_after is not None
    assert not liar.lies & liar.paid
    for worker in outcome.honest:
        assert (worker.banned_after, worker.paid) == (None, set(worker.fetches))


@pytest.mark.parametrize("honest", [0, 3])
def test_trusted_worker_exposes_invented_pages(honest: int) -> None:
    outcome = Swarm(pages=True, trusted=1, honest=honest, volatile=0.05).run(0)
    assert outcome.liars[0].banned_after is not None
    assert outcome.liars[0].accepted_lies == 0
    for worker in outcome.honest:
        assert worker.banned_after is None
        # Without a third worker, a few pages stay disputed, and none of their fetches is paid.
        assert len(worker.paid) >= len(worker.fetches) * (1 if honest else 0.8)
