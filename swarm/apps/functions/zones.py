"""The caller's time zone, which sent code gets."""

from __future__ import annotations

import os
import tempfile
import time
from pathlib import Path
from typing import Final, NamedTuple

_ZONES: Final = "/usr/share/zoneinfo"
_LOCAL_FILE: Final = "/etc/localtime"


class TimeZone(NamedTuple):
    """A value for ``TZ``, and the file that it names, if any."""

    name: str
    data: bytes


def read_zone() -> TimeZone:
    name = os.environ.get("TZ", os.path.realpath(_LOCAL_FILE).partition("zoneinfo/")[2] or _LOCAL_FILE)
    file = Path(_ZONES, name.removeprefix(":"))
    return TimeZone(name, file.read_bytes() if file.is_file() else b"")


def apply_zone(zone: TimeZone) -> None:
    """Give this process and its descendants a time zone, even if this machine lacks its file."""
    name = zone.name
    if zone.data and not os.path.isfile(f"{_ZONES}/{name}"):
        with tempfile.NamedTemporaryFile(delete=False) as file:
            file.write(zone.data)
        name = file.name
    elif name == _LOCAL_FILE:  # the caller has no such file, but this machine may
        name = "UTC"
    os.environ["TZ"] = name
    time.tzset()
