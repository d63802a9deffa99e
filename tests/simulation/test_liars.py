"""A few seeds of the spot check simulation. ``scripts/checks/simulate_liars`` runs more."""

from __future__ import annotations

from tests.simulation.liars import Swarm


def test_only_worker_that_fabricates_rows_is_banned() -> None:
    for seed in range(3):
        liar, *honest = Swarm(changes=0.3, misread=0.2).run(seed)
        assert liar.banned_after is not None
        assert liar.paid_lies <= 3
        assert {worker.banned_after for worker in honest} == {None}


def test_fabricated_pages_are_rarely_paid() -> None:
    liars = [Swarm(pages=True).run(seed)[0] for seed in range(3)]
    assert sum(liar.paid_lies for liar in liars) <= 6  # of 30
