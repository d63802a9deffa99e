"""Tests of the rules by which a loaded root slows its workers down."""

from __future__ import annotations

import msgspec
import pytest

from rendezvous.ledger.policy.load import (
    can_report_late,
    compute_report_after_s,
    compute_retry_after_s,
    is_from_backlog,
    must_postpone_claim,
)
from swarm.protocol.poll import ClaimLimits, HostTerms
from swarm.wire import TaskBody

TASK = TaskBody(id="task", job="job", kind="scrape", urls=("http://shop.example/",))


@pytest.mark.parametrize(
    ("tasks_per_s", "delay_s"),
    [([], 0.0), ([1] * 10, 0.0), ([5_000], 0.0), ([8, 4], 0.11), ([500, 500], 0.53), ([8] * 4, 0.8), ([8] * 999, 0.8)],
)
def test_delay_grows_with_the_load_but_one_worker_causes_none(tasks_per_s: list[float], delay_s: float) -> None:
    assert compute_report_after_s(tasks_per_s) == delay_s


def test_only_a_large_fleet_is_delayed_while_interactive_tasks_arrive() -> None:
    assert [compute_report_after_s([8] * workers, has_priority_work=True) for workers in (39, 40)] == [0.0, 0.8]


def test_only_jobs_with_a_backlog_are_reported_late() -> None:
    assert is_from_backlog(TASK, queued_s=2.0)
    assert not is_from_backlog(TASK, queued_s=1.9)
    assert not is_from_backlog(msgspec.structs.replace(TASK, attempt=2), queued_s=2.0)
    assert can_report_late(TASK, None, None, has_backlog=True)
    assert not can_report_late(TASK, None, None, has_backlog=False)


def test_paid_tasks_and_plugin_tasks_are_reported_at_once() -> None:
    assert not can_report_late(msgspec.structs.replace(TASK, voucher_wei="1"), None, None, has_backlog=True)
    assert not can_report_late(TASK, None, ClaimLimits(per_host=1, plugin_kinds=("scrape",)), has_backlog=True)
    assert can_report_late(TASK, None, ClaimLimits(per_host=1, plugin_kinds=("other",)), has_backlog=True)


@pytest.mark.parametrize(
    ("terms", "is_late"),
    [
        (HostTerms("shop.example"), True),
        (HostTerms("shop.example", 10, 8), True),
        (HostTerms("shop.example", 10, 7), False),
        (HostTerms("shop.example", 1, 1, exclusive=True), False),
    ],
)
def test_delay_never_lowers_the_rate_of_a_site(terms: HostTerms, is_late: bool) -> None:
    assert can_report_late(TASK, terms, None, has_backlog=True) is is_late


@pytest.mark.parametrize(
    ("latency_s", "postponed_s", "limit"), [(2.0, 60.0, 32), (2.1, 0.0, 8), (0.0, 61.0, 64), (2.1, 61.0, 16)]
)
def test_claims_wait_sooner_on_a_slow_root_and_later_for_a_starved_worker(
    latency_s: float, postponed_s: float, limit: int
) -> None:
    assert not must_postpone_claim(limit - 1, latency_s=latency_s, postponed_s=postponed_s)
    assert must_postpone_claim(limit, latency_s=latency_s, postponed_s=postponed_s)


def test_retries_are_spread_over_a_period_that_grows_with_the_fleet() -> None:
    assert [compute_retry_after_s(1_000, jitter=jitter) for jitter in (0, 1 / 3, 1)] == [1.0, 4.33, 11.0]
    assert compute_retry_after_s(100, jitter=1) == 2.0
