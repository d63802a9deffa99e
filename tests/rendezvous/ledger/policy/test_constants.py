"""Tests that pin the documented policy constants."""

from __future__ import annotations

import pytest

from rendezvous.ledger.policy import (
    affinity,
    alarms,
    budget,
    collateral,
    egress,
    leases,
    order,
    quarantine,
    rate_limit,
    retry,
    schedules,
    slow_hosts,
)
from rendezvous.ledger.policy.alarms import AlarmRules, Counts
from rendezvous.ledger.policy.retry import RetryRules


@pytest.mark.parametrize(
    ("number", "published"),
    [
        (rate_limit.HOST_RATE_PER_S, 1.0),
        (rate_limit.HOST_BURST, 5.0),
        (order.AGEING_S, 600.0),
        (leases.MIN_LEASE_S, 15.0),
        (leases.MAX_LEASE_S, 900.0),
        (leases.FIRST_LEASE_S, 60.0),
        (leases.P95_FACTOR, 3.0),
        (leases.MIN_SAMPLES, 20),
        (leases.MAX_SAMPLES, 10_000),
        (leases.REARM_S, 60.0),
        (leases.RESTORED_REARM_S, 300.0),
        (retry.BACKOFF_S, 15.0),
        (retry.BACKOFF_JITTER, 0.25),
        (retry.BACKOFF_CAP_S, 3_600.0),
        (retry.RETRY_AFTER_CAP_S, 3_600.0),
        (retry.COOL_OFF_S, 60.0),
        (retry.PASSED_OVER_S, 600.0),
        (retry.FORGIVEN_RESTARTS, 1),
        (retry.UNREACHABLE_REASONS, {"dns", "connect"}),
        (schedules.LATE_S, 60.0),
        (quarantine.MAX_STRIKES, 3),
        (quarantine.WINDOW_S, 1_800.0),
        (quarantine.QUARANTINE_S, 1_800.0),
        (quarantine.MAX_QUARANTINE_S, 86_400.0),
        (quarantine.MAX_BLOCKING_HOSTS, 100),
        (quarantine.REQUEUE_RESTRICTION_S, 3_600.0),
        (budget.NEWCOMER_BUDGET, 16),
        (budget.MAX_BUDGET, 512),
        (budget.MIN_BUDGET, 1),
        (collateral.DEFAULT_PREFUNDED_TASKS, 16),
        (collateral.PACE_WINDOW_S, 300.0),
        (collateral.EARNINGS_MULTIPLE, 20),
        (egress.IPV4_BITS, 24),
        (egress.IPV6_BITS, 48),
        (egress.FLAGGED_AFTER, 2),
        (affinity.MATURE_AFTER, 10),
        (affinity.MATURING_INTERVAL_S, 60.0),
        (affinity.RETIRED_AFTER, 3),
        (affinity.SESSION_IDLE_S, 3_600.0),
        (slow_hosts.SLOW_S, 3.0),
        (slow_hosts.SLOW_FOR_S, 60.0),
        (slow_hosts.SOON_S, 10.0),
        (alarms.WINDOW_S, 600.0),
        (alarms.MIN_OUTCOMES, 20),
    ],
)  # fmt: skip
def test_constant_matches_documented_value(number: float, published: float) -> None:
    assert number == published


def test_default_tier_shares() -> None:
    assert order.TIER_SHARES == {"interactive": 70.0, "bulk": 30.0}


def test_default_rules() -> None:
    assert AlarmRules() == AlarmRules(success=0.5, queue_age_s=3_600.0, expiries=20, blocks=5)
    assert RetryRules() == RetryRules(backoff_s=15.0, cool_off_s=60.0, extra_retryable=frozenset())
    assert (Counts().total, Counts().share) == (0, 1.0)
