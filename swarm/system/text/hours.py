"""Daily working hours, of a region or of a single worker."""

from __future__ import annotations

import re
from datetime import datetime, timedelta, timezone, tzinfo
from typing import Final

import attrs

_MINUTES_PER_DAY: Final = 24 * 60
_WINDOW: Final = re.compile(r"(?:(\S{1,64}),)?(\d\d):(\d\d)-(\d\d):(\d\d)")
_OFFSET: Final = re.compile(r"([+-])(\d\d):(\d\d)")


@attrs.frozen(kw_only=True)
class Hours:
    """A daily time range.

    Args:
        zone: the time zone, or None for this machine's.
        opens_min: the start in minutes after midnight, inclusive.
        closes_min: the end in minutes after midnight, exclusive. A value below ``opens_min`` means the next day.
    """

    zone: tzinfo | None
    opens_min: int
    closes_min: int

    def __str__(self) -> str:
        return " to ".join(f"{minute // 60:02d}:{minute % 60:02d}" for minute in (self.opens_min, self.closes_min))

    def opens_in_s(self, now: float) -> float:
        """Return the seconds from a Unix time until the range starts, or 0 within the range."""
        local = datetime.fromtimestamp(now, self.zone)
        minute = local.hour * 60 + local.minute
        if self.opens_min < self.closes_min:
            is_open = self.opens_min <= minute < self.closes_min
        else:
            is_open = minute >= self.opens_min or minute < self.closes_min
        return 0.0 if is_open else max(1.0, (self.opens_min - minute) % _MINUTES_PER_DAY * 60.0 - local.second)


def parse_window(text: str) -> Hours:
    """Parse ``[ZONE,]HH:MM-HH:MM``, where the zone is a name or an offset such as +02:00.

    Raises:
        ValueError: the format is invalid or the zone is unknown. The message describes the expected value.
    """
    if match := _WINDOW.fullmatch(text.strip()):
        opens_min, closes_min = int(match[2]) * 60 + int(match[3]), int(match[4]) * 60 + int(match[5])
        is_valid = max(opens_min, closes_min) <= _MINUTES_PER_DAY and max(int(match[3]), int(match[5])) < 60
        if is_valid and opens_min != closes_min:
            return Hours(zone=_parse_zone(match[1]) if match[1] else None, opens_min=opens_min, closes_min=closes_min)
    raise ValueError("a valid time range, such as 08:00-22:00")


def _parse_zone(name: str) -> tzinfo:
    offset = _OFFSET.fullmatch(name)
    if offset is not None:
        delta = timedelta(hours=int(offset[2]), minutes=int(offset[3]))
        if delta >= timedelta(days=1):
            raise ValueError("an offset of less than a day, such as +02:00")
        return timezone(-delta if offset[1] == "-" else delta)
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

    try:
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError) as exc:
        raise ValueError(f"a known time zone, such as Europe/Berlin or +02:00 ({name} is unknown)") from exc
