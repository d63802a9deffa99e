"""The policy constants agree with the docs."""

from __future__ import annotations

from pathlib import Path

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

DOCS = Path(__file__).parents[4] / "docs"
#: For each page: a statement, the constant that it describes, and the value that it states.
STATEMENTS = {
    "requests.md": [
        ("each host one request per second", rate_limit.HOST_RATE_PER_S, 1),
        ("with a burst of five", rate_limit.HOST_BURST, 5),
    ],
    "schedules.md": [("skips runs that are over a minute late", schedules.LATE_S, 60)],
    "reference/commands.md": [("the same IPv4 /24 or IPv6 /48", (egress.IPV4_BITS, egress.IPV6_BITS), (24, 48))],
    "reference/payments.md": [
        ("20 times the worker's earnings", collateral.EARNINGS_MULTIPLE, 20),
        ("earnings in the last five minutes", collateral.PACE_WINDOW_S, 300),
        ("five minutes, or 256 rewards", collateral.BASE_PREFUNDED_TASKS, 256),
    ],
    "reference/requests.md": [
        ("5 s by default, an hour at most", retry.RETRY_AFTER_CAP_S, 3_600),
        ("suspends the worker on that site for a minute", retry.COOL_OFF_S, 60),
        ("Three different pages blocked", quarantine.MAX_STRIKES, 3),
        ("pages blocked within 30 minutes", quarantine.WINDOW_S, 1_800),
        ("quarantine the worker on that site for 30 minutes", quarantine.QUARANTINE_S, 1_800),
        ("Two quarantined workers exclude their whole network", egress.FLAGGED_AFTER, 2),
        ("blocked by 100 sites at once", quarantine.MAX_BLOCKING_HOSTS, 100),
    ],
    "reference/scheduling.md": [
        ("Ten minutes of waiting count as one level", order.AGEING_S, 600),
        ("A new profile gets one task per minute", affinity.MATURING_INTERVAL_S, 60),
        ("until ten results are accepted", affinity.MATURE_AFTER, 10),
        ("three challenge pages is retired", affinity.RETIRED_AFTER, 3),
        ("until the session is idle for an hour", affinity.SESSION_IDLE_S, 3_600),
        ("three times the 95th percentile", leases.P95_FACTOR, 3),
        ("between 15 s and 15 minutes", (leases.MIN_LEASE_S, leases.MAX_LEASE_S), (15, 900)),
        ("every lease is extended by a minute", leases.REARM_S, 60),
        ("the first five minutes after a restore", leases.RESTORED_REARM_S, 300),
        ("The first time that a worker restarts", retry.FORGIVEN_RESTARTS, 1),
    ],
    "reference/settings.md": [
        ("`SWARM_ROOT_NEWCOMER_BUDGET` | 16 |", budget.NEWCOMER_BUDGET, 16),
        ("defaults to interactive=70 and bulk=30", order.TIER_SHARES, {"interactive": 70, "bulk": 30}),
        ("leases or tasks expire within ten minutes", alarms.WINDOW_S, 600),
    ],
}


@pytest.mark.parametrize("page", STATEMENTS)
def test_page_states_the_values_of_the_constants(page: str) -> None:
    text = " ".join((DOCS / page).read_text().split())
    for statement, constant, stated in STATEMENTS[page]:
        assert statement in text
        assert constant == stated, statement


def test_undocumented_tuning_values() -> None:
    """Pin the values that other tests only import, which ``scripts/checks/mutate`` would report as unchecked."""
    assert (leases.FIRST_LEASE_S, leases.MIN_SAMPLES, leases.MAX_SAMPLES) == (60, 20, 10_000)
    assert (retry.BACKOFF_JITTER, retry.BACKOFF_CAP_S, retry.PASSED_OVER_S) == (0.25, 3_600, 600)
    assert sorted(retry.UNREACHABLE_REASONS) == ["connect", "dns"]
    assert (quarantine.MAX_QUARANTINE_S, quarantine.REQUEUE_RESTRICTION_S) == (86_400, 3_600)
    assert (budget.MIN_BUDGET, budget.MAX_BUDGET, collateral.DEFAULT_PREFUNDED_TASKS) == (1, 512, 16)
    assert (slow_hosts.SLOW_S, slow_hosts.SLOW_FOR_S, slow_hosts.SOON_S) == (3, 60, 10)
    assert alarms.MIN_OUTCOMES == 20


def test_default_rules() -> None:
    assert AlarmRules() == AlarmRules(success=0.5, queue_age_s=3_600.0, expiries=20, blocks=5)
    assert RetryRules() == RetryRules(backoff_s=15.0, cool_off_s=60.0, extra_retryable=frozenset())
    assert (Counts().total, Counts().share) == (0, 1.0)
