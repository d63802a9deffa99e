"""Debian's Chromium, for rendering and for the dashboard."""

from __future__ import annotations

#: Keep Chromium from making network requests of its own.
FLAGS = (
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
)
