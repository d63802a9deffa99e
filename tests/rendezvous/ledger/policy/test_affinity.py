"""Tests for profiles, sessions and regional working hours."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from rendezvous.ledger.policy.affinity import (
    MATURE_AFTER,
    MATURING_INTERVAL_S,
    RETIRED_AFTER,
    SESSION_IDLE_S,
    Context,
    ProfileState,
    add_challenge,
    check_profile,
    check_session,
    session_of,
    state_of,
)
from rendezvous.ledger.policy.hours import check_hours, parse_hours
from swarm.model import RefusalCode

OSAKA = Context(worker=1, used_at=100.0)
READY = attrs.evolve(OSAKA, accepted=MATURE_AFTER)


def test_profile_life_cycle() -> None:
    assert state_of(None) is ProfileState.MATURING
    assert state_of(attrs.evolve(OSAKA, accepted=MATURE_AFTER - 1)) is ProfileState.MATURING
    assert state_of(READY) is ProfileState.READY
    blocked = READY
    for _ in range(RETIRED_AFTER):
        assert state_of(blocked) is ProfileState.READY
        blocked = add_challenge(blocked)
    assert state_of(blocked) is ProfileState.RETIRED
    refusal = check_profile("osaka", blocked, 1, now=1e9)
    assert refusal is not None
    assert refusal.code is RefusalCode.PROFILE_RETIRED
    assert refusal.message == "profile osaka was retired after being blocked 3 times; use another name"
    assert refusal.details == {"profile": "osaka", "challenges": 3}


def test_only_maturing_profile_is_rate_limited() -> None:
    assert check_profile("osaka", None, 1, now=0.0) is None
    refusal = check_profile("osaka", OSAKA, 1, now=101.0)
    assert refusal is not None
    assert (refusal.code, refusal.retry_after_s) == (RefusalCode.PROFILE_MATURING, MATURING_INTERVAL_S - 1.0)
    assert refusal.message == (
        "profile osaka is maturing (0 of 10 tasks accepted) and is limited to one task every 60 s; next task in 59 s"
    )
    assert refusal.details == {"profile": "osaka", "accepted": 0}
    assert check_profile("osaka", OSAKA, 1, now=99.5 + MATURING_INTERVAL_S) is not None, "half a second too early"
    assert check_profile("osaka", OSAKA, 1, now=100.0 + MATURING_INTERVAL_S) is None
    assert check_profile("osaka", READY, 1, now=100.0) is None


def test_a_profile_never_leaves_its_worker() -> None:
    refusal = check_profile("osaka", READY, 2, now=1e9)
    assert refusal is not None
    assert refusal.code is RefusalCode.PROFILE
    assert refusal.message == "profile osaka is permanently bound to another worker"


def test_session_is_bound_to_worker_until_idle() -> None:
    assert check_session("s", None, 1, now=0.0) is None
    assert check_session("s", OSAKA, 1, now=1e9) is None
    refusal = check_session("s", OSAKA, 2, now=160.0)
    assert refusal is not None
    assert (refusal.code, refusal.retry_after_s) == (RefusalCode.SESSION_ELSEWHERE, SESSION_IDLE_S - 60.0)
    assert refusal.message == "session s is bound to another worker while it is in use"
    assert refusal.details == {"session": "s"}
    recent = attrs.evolve(OSAKA, used_at=1e9)
    assert check_session("s", recent, 2, now=1e9 + 60.0) is not None
    assert check_session("s", OSAKA, 2, now=100.0 + SESSION_IDLE_S) is None


def at(hour: int, minute: int = 0) -> float:
    return datetime(2026, 7, 1, hour, minute, 30, tzinfo=UTC).timestamp()


def test_working_hours_use_regional_time_zone() -> None:
    hours = dict([parse_hours("eu=Europe/Berlin,08:00-22:00")])  # two hours ahead of UTC in July
    assert check_hours("eu", hours, now=at(6)) is None
    assert check_hours("eu", hours, now=at(19, 59)) is None
    refusal = check_hours("eu", hours, now=at(20))
    assert refusal is not None
    assert refusal.code is RefusalCode.OUTSIDE_HOURS
    assert refusal.message == "it is 22:00 in eu, outside its working hours of 08:00 to 22:00"
    assert refusal.retry_after_s == 10 * 3600.0 - 30.0
    assert check_hours("us", hours, now=at(20)) is None
    assert check_hours(None, hours, now=at(20)) is None


def test_hours_may_span_midnight() -> None:
    hours = dict([parse_hours("night=+00:00,22:00-06:00")])
    assert [check_hours("night", hours, now=at(hour)) is None for hour in (21, 22, 0, 5, 6)] == [
        False, True, True, True, False
    ]  # fmt: skip


@given(st.integers(0, 24 * 60 - 1), st.sampled_from(["a=+05:30,09:00-17:00", "a=-03:00,20:00-04:00"]))
def test_retry_after_points_to_opening_time(minute: int, text: str) -> None:
    hours = dict([parse_hours(text)])
    now = at(0) + minute * 60.0
    refusal = check_hours("a", hours, now=now)
    if refusal is not None:
        assert refusal.retry_after_s is not None
        assert check_hours("a", hours, now=now + refusal.retry_after_s) is None
        assert check_hours("a", hours, now=now + refusal.retry_after_s - 61.0) is not None


BAD_FORMAT = "a region, time zone and time range, such as eu=Europe/Berlin,08:00-22:00"
BAD_RANGE = "a valid time range, such as 08:00-22:00"
BAD_OFFSET = "an offset of less than a day, such as +02:00"
BAD_ZONE = "a known time zone, such as Europe/Berlin or +02:00 ({} is unknown)"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("eu", BAD_FORMAT),
        ("eu=UTC,8-22", BAD_FORMAT),
        ("=UTC,08:00-09:00", BAD_FORMAT),
        ("eu=UTC,25:00-26:00", BAD_RANGE),
        ("eu=UTC,08:00-24:01", BAD_RANGE),
        ("eu=UTC,08:00-08:00", BAD_RANGE),
        ("eu=UTC,08:61-09:00", BAD_RANGE),
        ("eu=UTC,08:60-09:30", BAD_RANGE),
        ("eu=+24:00,08:00-09:00", BAD_OFFSET),
        ("eu=+30:00,08:00-09:00", BAD_OFFSET),
        ("eu=-99:00,08:00-09:00", BAD_OFFSET),
        ("eu=Nowhere/Atall,08:00-22:00", BAD_ZONE.format("Nowhere/Atall")),
        ("eu=../../etc/passwd,08:00-09:00", BAD_ZONE.format("../../etc/passwd")),
    ],
)
def test_invalid_hours_are_rejected_with_example(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=r".") as raised:
        parse_hours(text)
    assert str(raised.value) == message


@pytest.mark.parametrize(
    ("text", "opens_min", "closes_min", "offset"),
    [
        ("eu=+00:00,08:30-22:45", 510, 1365, timedelta(0)),
        (" eu=+05:30,00:59-24:00 ", 59, 1440, timedelta(hours=5, minutes=30)),
        ("eu=-03:30,20:00-04:00", 1200, 240, -timedelta(hours=3, minutes=30)),
    ],
)
def test_hours_are_parsed(text: str, opens_min: int, closes_min: int, offset: timedelta) -> None:
    region, hours = parse_hours(text)
    assert (region, hours.opens_min, hours.closes_min) == ("eu", opens_min, closes_min)
    assert hours.zone.utcoffset(None) == offset


def test_retry_after_is_one_second_just_before_opening() -> None:
    hours = dict([parse_hours("eu=+00:00,08:00-22:00")])
    refusal = check_hours("eu", hours, now=at(7, 59) + 29.0)
    assert refusal is not None
    assert refusal.retry_after_s == 1.0
    assert refusal.details == {"region": "eu"}
    assert check_hours("eu", hours, now=at(7, 59) + 30.0) is None


def test_sessions_are_scoped_to_requester() -> None:
    assert session_of("alice", "shop") == "alice\nshop"
    assert session_of("alice", None) is None
    assert session_of(None, "shop") == "shop"
