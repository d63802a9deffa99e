"""Whoever invents rows is out of paid work soon, and nobody else ever: a few seeds of ``scripts/simulate_liars``."""

from __future__ import annotations

from tests.simulation.liars import Swarm


def test_a_worker_that_invents_rows_gets_no_more_work_and_an_honest_one_always_does() -> None:
    for seed in range(3):
        liar, *honest = Swarm(changes=0.3, misread=0.2).run(seed)
        assert liar.banned_after is not None
        assert liar.paid_lies <= 3
        assert {worker.banned_after for worker in honest} == {None}


def test_a_worker_that_invents_the_pages_as_well_is_seldom_paid_for_them() -> None:
    liars = [Swarm(pages=True).run(seed)[0] for seed in range(3)]
    assert sum(liar.paid_lies for liar in liars) <= 6  # of 30
