"""Tests for alert thresholds and their hysteresis."""

from __future__ import annotations

import pytest

from rendezvous.ledger.policy.alarms import AlarmRules, Counts, check_count, check_queue_age, check_success

RULES = AlarmRules(success=0.5, queue_age_s=100.0, expiries=10, blocks=5)


@pytest.mark.parametrize(
    ("done", "failed", "is_active", "expected"),
    [
        (9, 11, False, True),
        (10, 10, False, False),
        (0, 19, False, False),  # too few outcomes
        (11, 9, True, True),  # within the margin
        (12, 8, True, False),
        (0, 10, True, True),
        (0, 9, True, False),  # too few outcomes
        (0, 0, True, False),
    ],
)
def test_success_alert_has_hysteresis(done: int, failed: int, is_active: bool, expected: bool) -> None:
    assert check_success(Counts(done=done, failed=failed), RULES, is_active=is_active) is expected


@pytest.mark.parametrize(
    ("count", "is_active", "too_many"), [(9, False, False), (10, False, True), (8, True, True), (7, True, False)]
)
def test_count_alert_has_hysteresis(count: int, is_active: bool, too_many: bool) -> None:
    assert check_count(count, 10, is_active=is_active) is too_many


def test_threshold_of_one() -> None:
    assert check_count(1, 1, is_active=False)
    assert not check_count(0, 1, is_active=False)


def test_zero_disables_rule() -> None:
    off = AlarmRules(success=0.0, queue_age_s=0.0)
    assert not check_success(Counts(failed=1_000), off, is_active=False)
    assert not check_queue_age(1e9, off, is_active=False)
    assert not check_count(1_000, 0, is_active=False)


def test_queue_age_alert() -> None:
    assert not check_queue_age(None, RULES, is_active=True)
    assert check_queue_age(100.0, RULES, is_active=False)
    assert not check_queue_age(90.0, RULES, is_active=False)
    assert check_queue_age(90.0, RULES, is_active=True), "within the margin"
