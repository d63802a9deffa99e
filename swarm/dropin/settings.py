"""The settings of the program's process that a fork would inherit."""

from __future__ import annotations

import decimal
import os
import sys
import tempfile
import time
import warnings
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any, Final

from swarm.content.environment import MACHINE_VARIABLES, THREAD_VARIABLES
from swarm.formatting.secrets import is_secret_variable

__all__: list[str] = []

_ZONES: Final = "/usr/share/zoneinfo"
#: These describe the machine. Numerical libraries and Jupyter set the last ones.
_LOCAL_PREFIXES: Final = ("LC_CTYPE", "LD_", "PYTHON", "SWARM_", "KMP_", "MPLBACKEND", "QT_", "PYDEVD_")
#: Jupyter sets these for its own display.
_DISPLAY_VARIABLES: Final = frozenset({"CLICOLOR", "CLICOLOR_FORCE", "FORCE_COLOR", "GIT_PAGER", "PAGER", "TERM"})


def _read_initial_variables() -> Mapping[str, str]:
    """Return the environment with which this process started, or else the one that it has now."""
    try:
        entries = os.fsdecode(Path("/proc/self/environ").read_bytes()).split("\0")
    except OSError:
        entries = []
    variables = {name: value for name, _, value in (entry.partition("=") for entry in entries)}
    return variables if "PATH" in variables else dict(os.environ)  # setproctitle overwrites the original


INITIAL_VARIABLES: Final = _read_initial_variables()


def list_variables(named: Collection[str]) -> dict[str, str]:
    """Return the variables that the caller has named, and those that the program has set, apart from secrets."""
    local = MACHINE_VARIABLES.difference(THREAD_VARIABLES) | _DISPLAY_VARIABLES
    variables = {}
    for name, value in os.environ.items():
        is_local = name.startswith(_LOCAL_PREFIXES) or name in local
        is_set = value != INITIAL_VARIABLES.get(name)
        if name in named or (is_set and not is_local and not is_secret_variable(name, value)):
            variables[name] = value
    return variables


def read_settings(variables: Mapping[str, str]) -> dict[str, Any]:
    zone = os.environ.get("TZ", os.path.realpath("/etc/localtime").partition("zoneinfo/")[2] or "/etc/localtime")
    filters: Any = warnings.filters
    zone_file = Path(_ZONES, zone.removeprefix(":"))
    return {
        "variables": variables,
        "zone": zone,
        "zone_data": zone_file.read_bytes() if zone_file.is_file() else b"",
        "decimal": decimal.getcontext(),
        "recursion_limit": sys.getrecursionlimit(),
        "int_digits": sys.get_int_max_str_digits(),
        "package": getattr(sys.modules["__main__"], "__package__", None),
        "warnings": [(*rule[:2], f"{rule[2].__module__}:{rule[2].__name__}", *rule[3:]) for rule in filters],
    }


def apply_settings(settings: Mapping[str, Any]) -> None:
    """Apply what must precede the program's imports."""
    os.environ.update(settings["variables"])
    if "directory" in settings:  # on the program's own machine
        os.chdir(settings["directory"])
        sys.path[:] = settings["path"]
    zone = settings["zone"]
    if settings["zone_data"] and not os.path.isfile(f"{_ZONES}/{zone}"):
        with tempfile.NamedTemporaryFile(delete=False) as file:
            file.write(settings["zone_data"])
        zone = file.name
    os.environ["TZ"] = zone
    time.tzset()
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
