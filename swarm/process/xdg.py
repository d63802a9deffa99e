"""The user's directories for caches, settings, data and state."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final, Literal

__all__: list[str] = []

_DEFAULTS: Final = {"cache": "~/.cache", "config": "~/.config", "data": "~/.local/share", "state": "~/.local/state"}


def get_xdg_home(
    kind: Literal["cache", "config", "data", "state"], environment: Mapping[str, str] = os.environ
) -> Path:
    """Return one of the XDG base directories. It begins with a tilde if the user has no home directory."""
    return Path(os.path.expanduser(environment.get(f"XDG_{kind.upper()}_HOME") or _DEFAULTS[kind]))
