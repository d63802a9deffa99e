"""Size formatting."""

from __future__ import annotations


def format_bytes(size_bytes: int) -> str:
    """Format a size in a suitable decimal unit, such as ``16.8 MB``."""
    value = float(size_bytes)
    for unit in ("bytes", "kB", "MB", "GB"):
        if value < 1000:
            return f"{value:.3g} {unit}"
        value /= 1000
    return f"{value:g} TB"
