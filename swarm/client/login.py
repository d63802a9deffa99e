"""Whether the user is logged in. ``swarm python`` asks this at every start, so keep this module's imports fast."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Final

from swarm.system.process.xdg import locate_xdg_home

URL_VARIABLE: Final = "SWARM_URL"
KEY_VARIABLE: Final = "SWARM_KEY"
PATH_VARIABLE: Final = "SWARM_PROFILE"


def locate_profile(environment: Mapping[str, str]) -> str:
    if path := environment.get(PATH_VARIABLE):
        return os.path.expanduser(path)
    return os.path.join(locate_xdg_home("config", environment), "swarm", "profile.json")


def has_login(environment: Mapping[str, str]) -> bool:
    """Return whether a profile or the environment configures a root."""
    has_variable = bool(environment.get(URL_VARIABLE) or environment.get(KEY_VARIABLE))
    return has_variable or os.path.exists(locate_profile(environment))


def uses_saved_login(environment: Mapping[str, str]) -> bool:
    """Return whether the root's URL comes from the profile rather than the environment."""
    return not environment.get(URL_VARIABLE) and os.path.exists(locate_profile(environment))
