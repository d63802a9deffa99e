"""When schedules are due, and what becomes of runs that were missed or overlap."""

from __future__ import annotations

from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from rendezvous.policy.schedules import Step, Timing, due_after, next_step
from swarm.errors import MalformedInput
from swarm.protocol.schedules import AfterDowntime, Overlap

BERLIN = ZoneInfo("Europe/Berlin")
HOUR_S = 3600.0


def at(text: str, fold: int = 0) -> float:
    """A moment in Berlin."""
    return datetime.fromisoformat(text).replace(tzinfo=BERLIN, fold=fold).timestamp()


def runs(cron: str, after: str, count: int) -> list[str]:
    """The next runs, as clocks in Berlin and in Greenwich show them."""
    timing, moment, found = Timing(cron=cron, timezone="Europe/Berlin"), at(after), []
    for _ in range(count):
        due = due_after(timing, moment)
        assert due is not None
        assert due > moment
        moment = due
        found.append(f"{datetime.fromtimestamp(due, BERLIN):%d %H:%M %Z}")
    return found


def test_a_run_at_an_hour_that_the_clock_skips_comes_right_after_it() -> None:
    # On 28 March 2027 it is 3 o'clock after 1:59.
    assert runs("30 2 * * *", "2027-03-27T12:00", 2) == ["28 03:00 CEST", "29 02:30 CEST"]
    assert runs("0,30 2 * * *", "2027-03-27T12:00", 2) == ["28 03:00 CEST", "29 02:00 CEST"]


def test_a_run_at_an_hour_that_the_clock_repeats_comes_once() -> None:
    # On 31 October 2027 it is 2 o'clock after 2:59.
    assert runs("30 2 * * *", "2027-10-30T12:00", 2) == ["31 02:30 CEST", "01 02:30 CET"]
    between = at("2027-10-31T02:10", fold=1)
    assert due_after(Timing(cron="30 2 * * *", timezone="Europe/Berlin"), between) == at("2027-11-01T02:30")


def test_runs_that_name_no_hour_go_on_through_both() -> None:
    assert runs("*/30 * * * *", "2027-03-28T01:15", 3) == ["28 01:30 CET", "28 03:00 CEST", "28 03:30 CEST"]
    assert runs("*/30 * * * *", "2027-10-31T02:15", 4) == [
        "31 02:30 CEST",
        "31 02:00 CET",
        "31 02:30 CET",
        "31 03:00 CET",
    ]


def test_six_o_clock_stays_six_o_clock() -> None:
    assert runs("0 6 * * 1", "2027-03-20T12:00", 3) == ["22 06:00 CET", "29 06:00 CEST", "05 06:00 CEST"]


@pytest.mark.parametrize(
    ("word", "line"),
    [
        ("@hourly", "0 * * * *"),
        ("@Daily", "0 0 * * *"),
        ("@weekly", "0 0 * * 0"),
        ("@monthly", "0 0 1 * *"),
        ("@YEARLY", "0 0 1 1 *"),
    ],
)
def test_words_stand_for_cron_lines(word: str, line: str) -> None:
    named, written = (Timing(cron=cron, timezone="UTC") for cron in (word, line))
    assert due_after(named, 0.0) == due_after(written, 0.0)


@pytest.mark.parametrize(
    ("cron", "timezone", "said"),
    [
        ("0 6 * *", "UTC", "isn't a cron line: minute, hour"),
        ("* * * * * *", "UTC", "isn't a cron line: minute, hour"),  # not each second
        ("0 25 * * *", "UTC", "bad hour"),
        ("0 0 30 2 *", "UTC", "bad day"),
        ("daily", "UTC", "@hourly, @daily, @weekly"),
        ("0 6 * * *", "Berlin", "no time zone 'Berlin'"),
        ("0 6 * * *", "Europe", "no time zone"),
        ("0 6 * * *", "../etc/passwd", "no time zone"),
    ],
)
def test_what_cannot_be_read_is_told_with_an_example(cron: str, timezone: str, said: str) -> None:
    with pytest.raises(MalformedInput, match=said):
        due_after(Timing(cron=cron, timezone=timezone), 0.0)


def test_a_day_that_never_comes_is_none() -> None:
    assert due_after(Timing(cron="0 0 */20 * 1L", timezone="UTC"), 0.0) is None


def step(
    after_downtime: AfterDowntime = AfterDowntime.ONCE,
    overlap: Overlap = Overlap.SKIP,
    *,
    late_s: float = 0.0,
    waited: bool = False,
    last_goes: bool = False,
) -> tuple[Step, float | None]:
    """What is done with the run of hour 10, and the hour of the next one."""
    timing = Timing(cron="0 * * * *", timezone="UTC", after_downtime=after_downtime, overlap=overlap)
    due_at = 10 * HOUR_S
    found, following = next_step(timing, due_at, waited=waited, is_running=last_goes, now=due_at + late_s)
    return found, None if following is None else following / HOUR_S


def test_a_run_on_time_starts_whatever_is_said_of_downtime() -> None:
    assert {step(each, late_s=60.0) for each in AfterDowntime} == {(Step.START, 11)}


def test_runs_that_were_missed_are_made_up_for_once_or_never_or_each() -> None:
    late_s = 3.5 * HOUR_S
    assert step(AfterDowntime.ONCE, late_s=late_s) == (Step.START, 14)
    assert step(AfterDowntime.SKIP, late_s=late_s) == (Step.SKIP_MISSED, 14)
    assert step(AfterDowntime.ALL, late_s=late_s) == (Step.START, 11)


def test_a_run_that_overlaps_is_left_out_or_waits_or_starts() -> None:
    assert step(overlap=Overlap.SKIP, last_goes=True) == (Step.SKIP_OVERLAP, 11)
    assert step(overlap=Overlap.WAIT, last_goes=True) == (Step.WAIT, 10)
    assert step(overlap=Overlap.ALLOW, last_goes=True) == (Step.START, 11)


def test_what_waited_starts_once_for_all_that_were_due_meanwhile() -> None:
    for each in (AfterDowntime.ONCE, AfterDowntime.SKIP):
        assert step(each, Overlap.WAIT, late_s=2.5 * HOUR_S, waited=True) == (Step.START, 13)


def test_runs_that_are_all_made_up_for_come_one_after_another() -> None:
    assert step(AfterDowntime.ALL, late_s=3 * HOUR_S, last_goes=True) == (Step.WAIT, 10)
    assert step(AfterDowntime.ALL, late_s=3 * HOUR_S, last_goes=True, waited=True) == (Step.WAIT, 10)
    assert step(AfterDowntime.ALL, last_goes=True) == (Step.SKIP_OVERLAP, 11)
