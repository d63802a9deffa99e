"""Tests for cool-offs, strikes and quarantine."""

from __future__ import annotations

from typing import Any

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from rendezvous.ledger.policy.quarantine import (
    CLEAN,
    MAX_BLOCKING_HOSTS,
    MAX_QUARANTINE_S,
    MAX_STRIKES,
    QUARANTINE_S,
    WINDOW_S,
    HostRecord,
    check_record,
    check_requeued,
    check_widely_blocked,
    clear_quarantine,
    confirmed_until,
    has_recovered,
    quarantine_s,
    record_block,
    share_left,
    should_quarantine,
    start_quarantine,
)
from rendezvous.ledger.policy.retry import COOL_OFF_S, RETRY_AFTER_CAP_S
from swarm.model import RefusalCode


def blocked(record: HostRecord = CLEAN, now: float = 0.0, **overrides: Any) -> HostRecord:
    values = {
        "why": "blocked",
        "retry_after_s": None,
        "prefix": "192.0.2.0/24",
        "granted_at": now,
        "from_quarantine": False,
    }
    return record_block(record, **{**values, **overrides}, now=now)


def test_cool_off_follows_retry_after() -> None:
    record = blocked(retry_after_s=300.0)
    refusal = check_record(record, "site.test", now=0.0)
    assert refusal is not None
    assert (refusal.code, refusal.retry_after_s) == (RefusalCode.COOLING_OFF, 300.0)
    assert refusal.message == "requests to site.test resume in 300 s (blocked)"
    assert refusal.details == {"host": "site.test"}
    assert check_record(record, "site.test", now=300.0) is None


@given(st.floats(0.0, 1e12))
def test_retry_after_is_clamped(retry_after_s: float) -> None:
    held_s = blocked(retry_after_s=retry_after_s).held_until or 0.0
    assert 1.0 <= held_s <= RETRY_AFTER_CAP_S


def test_three_strikes_trigger_quarantine() -> None:
    record = CLEAN
    for number in range(MAX_STRIKES):
        assert not should_quarantine(record, now=number * 100.0)
        record = blocked(record, now=number * 100.0)
    assert should_quarantine(record, now=300.0)


def test_quarantined_worker_is_not_quarantined_again() -> None:
    record = start_quarantine(CLEAN, for_s=1_000.0, by=None, why="a test", now=0.0)
    for number in range(MAX_STRIKES):
        record = blocked(record, now=number * 100.0)
    assert not should_quarantine(record, now=300.0)
    assert should_quarantine(record, now=1_000.0)


def test_infrequent_strikes_never_trigger_quarantine() -> None:
    record = CLEAN
    for number in range(20):
        record = blocked(record, now=number * (WINDOW_S / 2 + 1))
        assert not should_quarantine(record, now=number * (WINDOW_S / 2 + 1))


def test_concurrent_requests_count_as_one_strike() -> None:
    record = blocked(now=100.0)
    for _ in range(7):
        record = blocked(record, now=101.0, granted_at=90.0)
    assert len(record.reports) == 1


def test_strikes_expire_after_window() -> None:
    record = blocked(blocked(now=1e6), now=1e6 + 100.0)
    assert record.reports == (1e6, 1e6 + 100.0)
    assert blocked(record, now=1e6 + WINDOW_S).reports == (1e6 + 100.0, 1e6 + WINDOW_S)


def test_grant_at_time_of_strike_counts_as_concurrent() -> None:
    record = blocked(now=100.0)
    assert blocked(record, now=101.0, granted_at=100.0).reports == (100.0,)
    assert blocked(record, now=101.0, granted_at=100.5).reports == (100.0, 101.0)


def test_automatic_quarantine_names_no_operator() -> None:
    record = start_quarantine(CLEAN, for_s=60.0, by=None, why="3 blocks", now=0.0)
    refusal = check_record(record, "site.test", now=0.0)
    assert refusal is not None
    assert refusal.message == "this worker is quarantined on site.test for another 60 s: 3 blocks"


def test_a_quarantine_doubles_each_time_up_to_a_day() -> None:
    assert [quarantine_s(times) for times in range(3)] == [QUARANTINE_S, 2 * QUARANTINE_S, 4 * QUARANTINE_S]
    assert quarantine_s(1_000_000) == MAX_QUARANTINE_S


def test_manual_quarantine_names_operator_and_can_be_cleared() -> None:
    record = start_quarantine(blocked(), for_s=60.0, by="olga", why="a test", now=0.0)
    refusal = check_record(record, "site.test", now=1.0)
    assert refusal is not None
    assert (refusal.code, refusal.retry_after_s) == (RefusalCode.QUARANTINED, 59.0)
    assert refusal.message == "this worker is quarantined on site.test by olga for another 59 s: a test"
    assert refusal.details == {"host": "site.test", "who": "olga", "why": "a test"}
    assert (record.quarantines, record.reports, record.is_clean(1.0)) == (1, (), False)
    assert check_record(clear_quarantine(record), "site.test", now=1.0) is None
    assert clear_quarantine(record) == HostRecord(prefix="192.0.2.0/24", quarantines=1)


@pytest.mark.parametrize(
    ("prefix", "until"),
    [("198.51.100.0/24", 100.0), ("192.0.2.0/24", None), (None, None)],
    ids=["another network", "the same network", "unknown network"],
)
def test_host_hold_needs_confirmation_from_another_network(prefix: str | None, until: float | None) -> None:
    own = blocked(retry_after_s=200.0)
    other = blocked(retry_after_s=100.0, prefix=prefix)
    assert confirmed_until(own, [other], now=0.0) == until
    assert confirmed_until(other, [own], now=0.0) == until


def test_host_hold_uses_shorter_retry_after() -> None:
    liar = blocked(retry_after_s=1e9)
    honest = blocked(retry_after_s=120.0, prefix="198.51.100.0/24")
    assert confirmed_until(liar, [honest], now=0.0) == 120.0
    assert confirmed_until(honest, [liar], now=0.0) == 120.0
    assert confirmed_until(liar, [honest], now=121.0) is None
    assert confirmed_until(liar, [honest], now=120.0) is None


def test_requeued_task_avoids_newcomers_and_prefers_clean_records() -> None:
    assert check_requeued(CLEAN, proven=True, has_cleaner_worker=True, now=0.0) is None
    newcomer = check_requeued(CLEAN, proven=False, has_cleaner_worker=False, now=0.0)
    assert newcomer is not None
    assert newcomer.code is RefusalCode.NEWCOMER
    assert newcomer.message == (
        "the task was requeued from a quarantined worker, and this worker has no accepted results yet"
    )
    with_strike = blocked()
    second = check_requeued(with_strike, proven=True, has_cleaner_worker=True, now=1.0)
    assert second is not None
    assert second.code is RefusalCode.PASSED_OVER
    assert second.message == (
        "the task was requeued from a quarantined worker; workers with a clean record on its host are preferred"
    )
    assert check_requeued(with_strike, proven=True, has_cleaner_worker=False, now=1.0) is None
    assert check_requeued(with_strike, proven=True, has_cleaner_worker=True, now=WINDOW_S) is None
    later = blocked(now=1e6)
    assert check_requeued(later, proven=True, has_cleaner_worker=True, now=1e6 + 1.0) is not None


def test_worker_blocked_by_100_hosts_is_rejected() -> None:
    assert check_widely_blocked(MAX_BLOCKING_HOSTS - 1) is None
    refusal = check_widely_blocked(MAX_BLOCKING_HOSTS)
    assert refusal is not None
    assert (refusal.code, refusal.retry_after_s) == (RefusalCode.QUARANTINED, COOL_OFF_S)
    assert refusal.message == ("100 sites are blocking this worker; it gets no tasks until some of the blocks expire")
    assert refusal.details == {"hosts": MAX_BLOCKING_HOSTS}


def test_share_left_after_quarantine() -> None:
    assert [share_left(workers) for workers in (1, 2, 4)] == [1.0, 0.5, 0.75]


@given(st.integers(1, 1_000))
def test_quarantine_does_not_speed_up_other_workers(workers: int) -> None:
    share = share_left(workers)
    if workers == 1:
        assert share == 1.0
    else:
        assert share / (workers - 1) == pytest.approx(1.0 / workers)


def test_second_order_flag_persists_until_quarantine() -> None:
    record = blocked(blocked(from_quarantine=True), now=100.0)
    assert record.careful
    assert not blocked(blocked()).careful
    assert not start_quarantine(record, for_s=1.0, by=None, why="", now=0.0).careful
    assert attrs.evolve(record, careful=False) != record


def test_repeated_rate_limits_double_the_wait_without_a_quarantine() -> None:
    record, now, waits = CLEAN, 100.0, []
    for _ in range(6):
        record = blocked(record, now, retry_after_s=0.0)
        assert not should_quarantine(record, now=now)
        waits.append((record.held_until or 0.0) - now)
        now += waits[-1]
    assert waits == [1, 1, 2, 4, 8, 16]

    now += COOL_OFF_S
    assert blocked(record, now, retry_after_s=2.0).held_until == now + 2


def test_a_retry_is_not_another_strike() -> None:
    assert blocked(blocked(), now=100.0, is_retry=True).reports == (0.0,)


def test_only_a_page_requested_after_the_first_strike_shows_recovery() -> None:
    assert has_recovered(blocked(blocked(), now=101.0), granted_at=100.0), "failures are reported sooner"
    assert has_recovered(blocked(), granted_at=COOL_OFF_S)
    assert not has_recovered(blocked(), granted_at=0.0)
    assert not has_recovered(CLEAN, granted_at=COOL_OFF_S)
