"""Duration and time formatting."""

from __future__ import annotations

from datetime import UTC, datetime

__all__ = ["age"]


def age(seconds: float) -> str:
    """Format a duration in a suitable unit: ``12 s``, ``5 min``, ``3 h`` or ``2 d``."""
    for unit, unit_s in (("d", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * unit_s:
            return f"{seconds / unit_s:.0f} {unit}"
    return f"{max(0.0, seconds):.0f} s"


def format_time(timestamp: float) -> str:
    """Format a Unix time as ``2026-03-01 14:05 UTC``."""
    return f"{datetime.fromtimestamp(timestamp, UTC):%Y-%m-%d %H:%M} UTC"
