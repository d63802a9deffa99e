"""Working hours per region.

The operator sets the hours in each region's local time. Workers in other regions, or without a region, work at any
time.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import datetime, timedelta, timezone, tzinfo
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import attrs

from swarm.model import Refusal, RefusalCode

_MINUTES_PER_DAY: Final = 24 * 60
_HOURS_FORMAT: Final = re.compile(r"(\S{1,64}?)=(\S{1,64}),(\d\d):(\d\d)-(\d\d):(\d\d)")
_OFFSET: Final = re.compile(r"([+-])(\d\d):(\d\d)")


@attrs.frozen(kw_only=True)
class Hours:
    """The working hours of a region.

    Args:
        zone: the region's time zone.
        opens_min: the start in minutes after midnight, inclusive.
        closes_min: the end in minutes after midnight, exclusive. A value below ``opens_min`` means the next day.
    """

    zone: tzinfo
    opens_min: int
    closes_min: int


def parse_hours(text: str) -> tuple[str, Hours]:
    """Parse ``REGION=ZONE,HH:MM-HH:MM``, where the zone is a name or an offset such as +02:00.

    Raises:
        ValueError: the format is invalid or the zone is unknown. The message describes the expected value.
    """
    match = _HOURS_FORMAT.fullmatch(text.strip())
    if match is None:
        raise ValueError("a region, time zone and time range, such as eu=Europe/Berlin,08:00-22:00")
    opens_min, closes_min = int(match[3]) * 60 + int(match[4]), int(match[5]) * 60 + int(match[6])
    if (
        max(opens_min, closes_min) > _MINUTES_PER_DAY
        or max(int(match[4]), int(match[6])) > 59
        or opens_min == closes_min
    ):
        raise ValueError("a valid time range, such as 08:00-22:00")
    return match[1], Hours(zone=_parse_zone(match[2]), opens_min=opens_min, closes_min=closes_min)


def _parse_zone(name: str) -> tzinfo:
    offset = _OFFSET.fullmatch(name)
    if offset is not None:
        delta = timedelta(hours=int(offset[2]), minutes=int(offset[3]))
        if delta >= timedelta(days=1):
            raise ValueError("an offset of less than a day, such as +02:00")
        return timezone(-delta if offset[1] == "-" else delta)
    try:
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError) as exc:
        raise ValueError(f"a known time zone, such as Europe/Berlin or +02:00 ({name} is unknown)") from exc


def check_hours(region: str | None, hours: Mapping[str, Hours], *, now: float) -> Refusal | None:
    """Reject a worker outside its region's working hours."""
    window = None if region is None else hours.get(region)
    if window is None:
        return None
    local = datetime.fromtimestamp(now, window.zone)
    minute = local.hour * 60 + local.minute
    if window.opens_min < window.closes_min:
        is_open = window.opens_min <= minute < window.closes_min
    else:
        is_open = minute >= window.opens_min or minute < window.closes_min
    if is_open:
        return None
    remaining_s = ((window.opens_min - minute) % _MINUTES_PER_DAY) * 60.0 - local.second
    return Refusal(
        RefusalCode.OUTSIDE_HOURS,
        f"it is {local:%H:%M} in {region}, outside its working hours of {_format_time(window.opens_min)} to "
        f"{_format_time(window.closes_min)}",
        retry_after_s=max(remaining_s, 1.0),
        details={"region": region},
    )


def _format_time(minute: int) -> str:
    return f"{minute // 60:02d}:{minute % 60:02d}"
