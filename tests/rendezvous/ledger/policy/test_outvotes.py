"""Tests for the statistical test that tells invented pages from changing ones."""

from __future__ import annotations

import pytest

from rendezvous.ledger.policy.outvotes import Agreement, Fetch, forfeits_reward, invents_pages, needs_pause


def record(losses: int, of: int, *, verdict: str = "overruled", **where: int) -> list[Fetch]:
    where = {"job": 1, "host": 1, "is_first": True} | where
    return [Fetch(**where, verdict=verdict if index < losses else Agreement.AGREED) for index in range(of)]


def scatter(fetches: list[Fetch], first_host: int) -> list[Fetch]:
    return [fetch._replace(host=host) for host, fetch in enumerate(fetches, first_host)]


@pytest.mark.parametrize(
    ("own", "others", "forfeits", "is_banned"),
    [
        pytest.param(record(0, 50), record(0, 50), False, False, id="never outvoted"),
        pytest.param(record(2, 50), record(0, 50), False, False, id="bad luck"),
        pytest.param(record(12, 50), record(0, 50), True, False, id="1 in 8,700"),
        pytest.param(record(13, 50), record(0, 50), True, True, id="1 in 20,000"),
        pytest.param(record(14, 50, verdict="outvoted"), record(0, 50), True, False, id="no trusted worker"),
        pytest.param(record(14, 50), record(50, 200, verdict="outvoted"), False, False, id="a changing site"),
        pytest.param(record(14, 50), record(50, 200, verdict="excused"), False, False, id="busy workers"),
        pytest.param(record(100, 200), record(200, 1000), True, False, id="significant but small"),
        pytest.param(record(50, 50), record(0, 500, job=2), False, False, id="another job"),
        pytest.param(record(50, 50), record(0, 500, host=2), False, False, id="another host"),
        pytest.param(scatter(record(14, 50), 0), scatter(record(0, 50), 50), True, True, id="one page per host"),
        pytest.param(record(50, 50), record(0, 500, is_first=False), False, False, id="updated pages"),
        pytest.param(record(13, 50, is_first=False), record(0, 50), True, True, id="only known answers"),
        pytest.param(record(14, 50), record(0, 50) + record(50, 50, job=2), True, True, id="noise elsewhere"),
    ],
)
def test_only_an_excess_over_comparable_fetches_counts(
    own: list[Fetch], others: list[Fetch], forfeits: bool, is_banned: bool
) -> None:
    assert (forfeits_reward(own, others), invents_pages(own, others)) == (forfeits, is_banned)


def test_pause_ends_once_other_workers_are_outvoted_too() -> None:
    assert [needs_pause(record(3, 10), others) for others in ([], record(1, 20), record(3, 20))] == [True, True, False]
