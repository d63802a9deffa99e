"""Duration and time formatting."""

from __future__ import annotations

from datetime import UTC, datetime


def age(seconds: float) -> str:
    """Format a duration in a suitable unit: ``12 s``, ``5 min``, ``3 h`` or ``2 d``."""
    for unit, unit_s in (("d", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * unit_s:
            return f"{seconds / unit_s:.0f} {unit}"
    return f"{max(0.0, seconds):.0f} s"


def format_run_time(seconds: float) -> str:
    """Format a duration precisely enough to compare calls: ``12 ms``, ``1.5 s``, ``42 s``, ``2.5 min`` or ``31 h``."""
    if seconds < 0.9995:
        return f"{1000 * max(0.0, seconds):.0f} ms"
    if seconds < 120:
        amount, unit = seconds, "s"
    elif seconds < 7_200:
        amount, unit = seconds / 60, "min"
    else:
        amount, unit = seconds / 3_600, "h"
    return f"{amount:.{1 if amount < 9.95 else 0}f} {unit}"


def format_time(timestamp: float) -> str:
    """Format a Unix time as ``2026-03-01 14:05 UTC``."""
    return f"{datetime.fromtimestamp(timestamp, UTC):%Y-%m-%d %H:%M} UTC"
