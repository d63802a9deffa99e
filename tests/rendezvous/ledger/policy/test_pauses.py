"""Tests for pauses."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from rendezvous.ledger.policy.pauses import Pause, Pauses, Scope, check_paused, pauses_of
from swarm.model import RefusalCode

AT = datetime(2026, 11, 3, 14, 5, 9, tzinfo=UTC).timestamp()


def pause(scope: Scope, name: str = "", why: str = "a test") -> Pause:
    return Pause(scope=scope, name=name, who="olga", why=why, since=AT)


EVERYTHING, SITE, JOB = pause(Scope.SWARM), pause(Scope.HOST, "site.test"), pause(Scope.JOB, "a-job")


def test_pauses_are_grouped_by_scope() -> None:
    assert pauses_of([SITE, EVERYTHING, JOB]) == Pauses(
        swarm=EVERYTHING, hosts={"site.test": SITE}, jobs={"a-job": JOB}
    )
    assert pauses_of([]) == Pauses()


@pytest.mark.parametrize(
    ("paused", "target"),
    [([EVERYTHING], "the swarm"), ([SITE], "host site.test"), ([JOB], "job a-job")],
    ids=["swarm", "host", "job"],
)
def test_refusal_describes_pause(paused: list[Pause], target: str) -> None:
    refusal = check_paused(pauses_of(paused), host="site.test", job="a-job")
    assert refusal is not None
    assert refusal.code is RefusalCode.PAUSED
    assert refusal.message == f"{target} was paused by olga at 2026-11-03 14:05:09 UTC: a test"
    (active,) = paused
    assert refusal.details == {
        "scope": active.scope.value, "name": active.name, "who": "olga", "why": "a test", "since": AT
    }  # fmt: skip


def test_pause_without_reason() -> None:
    refusal = check_paused(pauses_of([pause(Scope.SWARM, why="")]))
    assert refusal is not None
    assert refusal.message.endswith(" UTC: no reason given")


def test_broadest_pause_is_reported() -> None:
    for paused, widest in (([JOB, SITE, EVERYTHING], EVERYTHING), ([JOB, SITE], SITE)):
        refusal = check_paused(pauses_of(paused), host="site.test", job="a-job")
        assert refusal is not None
        assert refusal.details is not None
        assert refusal.details["scope"] == widest.scope.value


def test_other_hosts_and_jobs_are_unaffected() -> None:
    assert check_paused(pauses_of([SITE, JOB]), host="other.test", job="another") is None
    assert check_paused(pauses_of([SITE, JOB])) is None
    assert check_paused(Pauses(), host="site.test", job="a-job") is None


def test_host_and_job_can_be_checked_separately() -> None:
    assert check_paused(pauses_of([SITE, JOB]), job="a-job") is not None
    assert check_paused(pauses_of([SITE, JOB]), host="site.test") is not None
