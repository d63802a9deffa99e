"""Size formatting. It uses no library, because ``swarm python`` loads it into programs' own environments."""

from __future__ import annotations


def format_bytes(size_bytes: int) -> str:
    """Format a size in a suitable decimal unit, such as ``16.8 MB``."""
    value = float(f"{size_bytes:.3g}")  # round first, so that 999,600 bytes are 1 MB
    for unit in ("bytes", "kB", "MB", "GB"):
        if value < 1000:
            return f"{value:g} {unit}"
        value /= 1000
    return f"{value:g} TB"
