"""The user's directories for caches, settings, data and state."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final, Literal

if TYPE_CHECKING:
    from pathlib import Path

_Kind = Literal["cache", "config", "data", "state"]
_DEFAULTS: Final = {"cache": "~/.cache", "config": "~/.config", "data": "~/.local/share", "state": "~/.local/state"}


def locate_default_data_home() -> str:
    """Return the directory for data if ``XDG_DATA_HOME`` is not set. It may begin with a tilde."""
    if sys.platform == "win32":
        import platformdirs

        return platformdirs.user_data_dir()
    return _DEFAULTS["data"]


def locate_xdg_home(kind: _Kind, environment: Mapping[str, str] = os.environ) -> str:
    """Return one of the XDG base directories. It begins with a tilde if the user has no home directory."""
    return os.path.expanduser(environment.get(f"XDG_{kind.upper()}_HOME") or _DEFAULTS[kind])


def get_xdg_home(kind: _Kind, environment: Mapping[str, str] = os.environ) -> Path:
    from pathlib import Path  # swarm python starts without it

    return Path(locate_xdg_home(kind, environment))
