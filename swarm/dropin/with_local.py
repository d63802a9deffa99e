"""The variable that makes ``--with-local`` the default. ``swarm python`` reads it before it loads anything else."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Final

from swarm.dropin.hosts.places import Place
from swarm.errors import ConfigurationError

__all__: list[str] = []

WITH_LOCAL_VARIABLE: Final = "SWARM_WITH_LOCAL"


def resolve_with_local(choice: bool | None, places: Sequence[Place] = ()) -> bool | None:
    """Return an explicit choice, or else True if the variable is on. Turning it off does not mean ``--no-local``.

    With the places of ``--on``, this machine takes part unless it is a cluster's login node.
    """
    if choice is not None:
        return choice
    if places:
        return not any(place.is_queued_here for place in places)
    text = os.environ.get(WITH_LOCAL_VARIABLE, "").strip()
    if text.lower() in ("1", "true", "yes"):
        return True
    if text.lower() in ("", "0", "false", "no"):
        return None
    raise ConfigurationError(f"{WITH_LOCAL_VARIABLE} must be 1, true, yes, 0, false or no, not {text!r}")
