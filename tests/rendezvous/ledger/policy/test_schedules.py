"""Tests for due times, missed runs and overlapping runs."""

from __future__ import annotations

from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from rendezvous.ledger.policy.schedules import Step, Timing, due_after, next_step
from swarm.errors import MalformedInput
from swarm.protocol.schedules import AfterDowntime, Overlap

BERLIN = ZoneInfo("Europe/Berlin")
HOUR_S = 3600.0


def at(text: str, fold: int = 0) -> float:
    """Convert a local time in Berlin to a Unix time."""
    return datetime.fromisoformat(text).replace(tzinfo=BERLIN, fold=fold).timestamp()


def runs(cron: str, after: str, count: int) -> list[str]:
    """Return the next due times, formatted in Berlin time."""
    timing, moment, times = Timing(cron=cron, timezone="Europe/Berlin"), at(after), []
    for _ in range(count):
        due = due_after(timing, moment)
        assert due is not None
        assert due > moment
        moment = due
        times.append(f"{datetime.fromtimestamp(due, BERLIN):%d %H:%M %Z}")
    return times


def test_run_in_skipped_hour_starts_right_after_it() -> None:
    # On 28 March 2027, the clock jumps from 01:59 to 03:00.
    assert runs("30 2 * * *", "2027-03-27T12:00", 2) == ["28 03:00 CEST", "29 02:30 CEST"]
    assert runs("0,30 2 * * *", "2027-03-27T12:00", 2) == ["28 03:00 CEST", "29 02:00 CEST"]


def test_run_in_repeated_hour_starts_once() -> None:
    # On 31 October 2027, the clock goes back from 02:59 to 02:00.
    assert runs("30 2 * * *", "2027-10-30T12:00", 2) == ["31 02:30 CEST", "01 02:30 CET"]
    between = at("2027-10-31T02:10", fold=1)
    assert due_after(Timing(cron="30 2 * * *", timezone="Europe/Berlin"), between) == at("2027-11-01T02:30")


def test_interval_schedule_is_unaffected_by_dst() -> None:
    assert runs("*/30 * * * *", "2027-03-28T01:15", 3) == ["28 01:30 CET", "28 03:00 CEST", "28 03:30 CEST"]
    assert runs("*/30 * * * *", "2027-10-31T02:15", 4) == [
        "31 02:30 CEST",
        "31 02:00 CET",
        "31 02:30 CET",
        "31 03:00 CET",
    ]


def test_local_time_is_kept_across_dst() -> None:
    assert runs("0 6 * * 1", "2027-03-20T12:00", 3) == ["22 06:00 CET", "29 06:00 CEST", "05 06:00 CEST"]


@pytest.mark.parametrize(
    ("alias", "expression"),
    [
        ("@hourly", "0 * * * *"),
        ("@Daily", "0 0 * * *"),
        ("@weekly", "0 0 * * 0"),
        ("@monthly", "0 0 1 * *"),
        ("@YEARLY", "0 0 1 1 *"),
        ("@annually", "0 0 1 1 *"),
        ("@midnight", "0 0 * * *"),
    ],
)
def test_cron_aliases(alias: str, expression: str) -> None:
    named, written = (Timing(cron=cron, timezone="UTC") for cron in (alias, expression))
    assert due_after(named, 0.0) == due_after(written, 0.0)


@pytest.mark.parametrize(
    ("days", "dates"),
    [("SAT-SUN", "06 07 13"), ("6-0", "06 07 13"), ("tue,fri-sun/2", "02 05 07"), ("SUN-SUN", "07 14 21")],
)
def test_range_of_weekdays_can_end_on_sunday(days: str, dates: str) -> None:
    assert [run[:2] for run in runs(f"0 6 * * {days}", "2027-03-01T12:00", 3)] == dates.split()


@pytest.mark.parametrize(
    ("cron", "timezone", "message"),
    [
        ("0 6 * *", "UTC", r"invalid cron expression .*: expected five fields \(minute, hour"),
        ("* * * * * *", "UTC", r"invalid cron expression .*: expected five fields \(minute, hour"),  # no seconds field
        ("0 25 * * *", "UTC", "bad hour"),
        ("0 0 30 2 *", "UTC", "bad day"),
        ("daily", "UTC", "@hourly, @daily, @weekly"),
        ("0 6 * * *", "Berlin", "unknown time zone 'Berlin'"),
        ("0 6 * * *", "Europe", "unknown time zone"),
        ("0 6 * * *", "../etc/passwd", "unknown time zone"),
    ],
)
def test_invalid_timing_is_rejected(cron: str, timezone: str, message: str) -> None:
    with pytest.raises(MalformedInput, match=message):
        due_after(Timing(cron=cron, timezone=timezone), 0.0)


def test_impossible_date_is_never_due() -> None:
    assert due_after(Timing(cron="0 0 */20 * 1L", timezone="UTC"), 0.0) is None


def step(
    after_downtime: AfterDowntime = AfterDowntime.ONCE,
    overlap: Overlap = Overlap.SKIP,
    *,
    late_s: float = 0.0,
    waited: bool = False,
    is_running: bool = False,
) -> tuple[Step, float | None]:
    """Return the action for the run due at hour 10, and the hour of the next run."""
    timing = Timing(cron="0 * * * *", timezone="UTC", after_downtime=after_downtime, overlap=overlap)
    due_at = 10 * HOUR_S
    action, next_due = next_step(timing, due_at, waited=waited, is_running=is_running, now=due_at + late_s)
    return action, None if next_due is None else next_due / HOUR_S


def test_punctual_run_ignores_downtime_policy() -> None:
    assert {step(policy, late_s=60.0) for policy in AfterDowntime} == {(Step.START, 11)}


def test_downtime_policies() -> None:
    late_s = 3.5 * HOUR_S
    assert step(AfterDowntime.ONCE, late_s=late_s) == (Step.START, 14)
    assert step(AfterDowntime.SKIP, late_s=late_s) == (Step.SKIP_MISSED, 14)
    assert step(AfterDowntime.ALL, late_s=late_s) == (Step.START, 11)


def test_overlap_policies() -> None:
    assert step(overlap=Overlap.SKIP, is_running=True) == (Step.SKIP_OVERLAP, 11)
    assert step(overlap=Overlap.WAIT, is_running=True) == (Step.WAIT, 10)
    assert step(overlap=Overlap.ALLOW, is_running=True) == (Step.START, 11)


def test_postponed_run_replaces_runs_due_in_the_meantime() -> None:
    for policy in (AfterDowntime.ONCE, AfterDowntime.SKIP):
        assert step(policy, Overlap.WAIT, late_s=2.5 * HOUR_S, waited=True) == (Step.START, 13)


def test_catch_up_runs_are_sequential() -> None:
    assert step(AfterDowntime.ALL, late_s=3 * HOUR_S, is_running=True) == (Step.WAIT, 10)
    assert step(AfterDowntime.ALL, late_s=3 * HOUR_S, is_running=True, waited=True) == (Step.WAIT, 10)
    assert step(AfterDowntime.ALL, is_running=True) == (Step.SKIP_OVERLAP, 11)
