"""The variable that makes ``--with-local`` the default. ``swarm python`` reads it before it loads anything else."""

from __future__ import annotations

import os
from typing import Final

from swarm.errors import ConfigurationError

__all__: list[str] = []

WITH_LOCAL_VARIABLE: Final = "SWARM_WITH_LOCAL"


def resolve_with_local(choice: bool | None) -> bool | None:
    """Return an explicit choice, or else True if the variable is on. Turning it off does not mean ``--no-local``."""
    if choice is not None:
        return choice
    text = os.environ.get(WITH_LOCAL_VARIABLE, "").strip()
    if text.lower() in ("1", "true", "yes"):
        return True
    if text.lower() in ("", "0", "false", "no"):
        return None
    raise ConfigurationError(f"{WITH_LOCAL_VARIABLE} must be 1, true, yes, 0, false or no, not {text!r}")
