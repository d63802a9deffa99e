"""The settings of the program's process that a fork would inherit."""

from __future__ import annotations

import decimal
import os
import sys
import warnings
from collections.abc import Mapping
from typing import Any

from swarm.apps.functions.reporter import WITHHELD_VARIABLES
from swarm.apps.functions.zones import TimeZone, apply_zone, read_zone


def read_settings(variables: Mapping[str, str]) -> dict[str, Any]:
    zone = read_zone()
    filters: Any = warnings.filters
    settings = {
        "variables": variables,
        "zone": zone.name,
        "zone_data": zone.data,
        "decimal": decimal.getcontext(),
        "recursion_limit": sys.getrecursionlimit(),
        "int_digits": sys.get_int_max_str_digits(),
        "package": getattr(sys.modules["__main__"], "__package__", None),
        "warnings": [(*rule[:2], f"{rule[2].__module__}:{rule[2].__name__}", *rule[3:]) for rule in filters],
    }
    if sys.flags.optimize:  # a needless key would change the fingerprints of later steps
        settings["optimize"] = sys.flags.optimize
    return settings


def apply_settings(settings: Mapping[str, Any]) -> None:
    """Apply what must precede the program's imports."""
    os.environ.update(settings["variables"])
    WITHHELD_VARIABLES.update(settings.get("withheld", {}))
    if "directory" in settings:  # on the program's own machine
        os.chdir(settings["directory"])
        sys.path[:] = settings["path"]
    apply_zone(TimeZone(settings["zone"], settings["zone_data"]))
    decimal.setcontext(settings["decimal"])
    sys.setrecursionlimit(settings["recursion_limit"])
    sys.set_int_max_str_digits(settings["int_digits"])
    sys.modules["__main__"].__package__ = settings["package"]


def apply_warning_filters(settings: Mapping[str, Any], added: list[Any]) -> list[Any]:
    """Apply and return the program's filters whose categories are imported. Those that calls have added go first."""
    filters = []
    for action, message, path, *place in settings["warnings"]:
        module, _, name = path.partition(":")
        if category := getattr(sys.modules.get(module), name, None):
            filters.append((action, message, category, *place))
    warnings.resetwarnings()
    active: Any = warnings.filters
    active.extend(added + filters)
    return filters
