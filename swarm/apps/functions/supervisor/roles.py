"""The wrappers that tell the supervisor on whose behalf a thread is running."""

from __future__ import annotations

import functools
import inspect
import linecache
import os
from collections.abc import Callable, Container
from importlib.machinery import FileFinder, SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Any, Final

from swarm.apps.functions.supervisor.client import Supervisor
from swarm.apps.functions.supervisor.memory import Role
from swarm.apps.functions.wrappers import hide_frame, is_library

#: Python looks for modules and their source with these. It does without the script, which workers do not have.
_CODE_SEARCHES: Final = (
    (FileFinder, "find_spec"),
    (SourceFileLoader, "set_data"),  # this caches bytecode
    (inspect, "getsourcefile"),
    (linecache, "checkcache"),
    (linecache, "updatecache"),
)


def assign_roles(supervisor: Supervisor, libraries: tuple[str, ...], own_files: Container[str]) -> None:
    """Tell the program's work from Python's searches, and from the imports of the modules below ``libraries``."""

    def find_importer_role(loader: SourceFileLoader, _module: ModuleType) -> Role:
        path = os.fsdecode(loader.path)
        is_installed = is_library(path) or path.startswith(libraries)
        return Role.LIBRARY if is_installed and path not in own_files else Role.PROGRAM

    for owner, name in _CODE_SEARCHES:
        assign_role(supervisor, owner, name)
    assign_role(supervisor, SourceFileLoader, "exec_module", find_importer_role)
    assign_role(supervisor, os.path, "realpath", _find_resolver_role)
    assign_role(supervisor, Path, "resolve", _find_resolver_role)


def assign_role(
    supervisor: Supervisor, owner: object, name: str, find_role: Callable[..., Role] = lambda *_, **__: Role.WORKER
) -> None:
    setattr(owner, name, add_role(supervisor, getattr(owner, name), find_role))


def add_role(supervisor: Supervisor, function: Callable[..., Any], find_role: Callable[..., Role]) -> Any:
    """Give a thread a role while it runs a function, unless it is already doing the worker's own work."""

    @functools.wraps(function)
    def run_in_role(*args: Any, **kwargs: Any) -> Any:
        earlier = supervisor.swap_role(Role.WORKER)
        try:
            if earlier != Role.WORKER:
                supervisor.swap_role(find_role(*args, **kwargs))
            return function(*args, **kwargs)
        except BaseException as exc:
            hide_frame(exc)
            raise
        finally:
            supervisor.swap_role(earlier)

    return run_in_role


def _find_resolver_role(_path: object = None, strict: bool = False, **_options: object) -> Role:
    """Unless resolving a path is strict, its result is the same if that path is missing."""
    return Role.PROGRAM if strict else Role.WORKER
