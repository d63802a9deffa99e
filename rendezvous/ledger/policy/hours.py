"""Working hours per region.

The operator sets the hours in each region's local time. Workers in other regions, or without a region, work at any
time.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import datetime
from typing import Final

from swarm.model import Refusal, RefusalCode
from swarm.system.text.hours import Hours, parse_window

_REGION_HOURS: Final = re.compile(r"(\S{1,64}?)=(\S+,\d\d:\d\d-\d\d:\d\d)")


def parse_hours(text: str) -> tuple[str, Hours]:
    """Parse ``REGION=ZONE,HH:MM-HH:MM``, where the zone is a name or an offset such as +02:00.

    Raises:
        ValueError: the format is invalid or the zone is unknown. The message describes the expected value.
    """
    match = _REGION_HOURS.fullmatch(text.strip())
    if match is None:
        raise ValueError("a region, time zone and time range, such as eu=Europe/Berlin,08:00-22:00")
    return match[1], parse_window(match[2])


def check_hours(region: str | None, hours: Mapping[str, Hours], *, now: float) -> Refusal | None:
    """Reject a worker outside its region's working hours."""
    window = None if region is None else hours.get(region)
    if window is None or not (opens_in_s := window.opens_in_s(now)):
        return None
    return Refusal(
        RefusalCode.OUTSIDE_HOURS,
        f"it is {datetime.fromtimestamp(now, window.zone):%H:%M} in {region}, outside its working hours of {window}",
        retry_after_s=opens_in_s,
        details={"region": region},
    )
