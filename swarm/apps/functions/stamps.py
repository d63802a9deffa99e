"""Stamps, which tell whether two processes have the same modules.

A project's module is stamped with a digest of its source, and a distribution's package with its version.
"""

from __future__ import annotations

import contextlib
import math
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from importlib.machinery import ModuleSpec
from typing import Final

from swarm.apps.functions.imports import Module, find_spec, identify, list_modules
from swarm.apps.functions.source import digest_file
from swarm.apps.functions.state import SEPARATOR
from swarm.content.locations import Location

#: The stamp of each module, by name.
Stamps = dict[str, str]
#: The number of differences that a result names.
MAX_DIFFERENCES: Final = 10
_DIGEST_PREFIX: Final = "#"
#: File systems take their times from a coarser clock.
_FILE_CLOCK_LAG_S: Final = 0.02


def list_stamps(locations: Sequence[Location]) -> Stamps:
    """Stamp what the modules of some functions import. Their versions cover those modules themselves."""
    own = {location.module for location in locations}
    return {name: _stamp(module) for name, module in list_modules(locations).items() if name not in own}


def list_differences(callers: Mapping[str, str], workers: Mapping[str, str]) -> tuple[str, ...]:
    """Describe the modules and globals that a worker has, and that differ from the caller's."""
    differences = []
    for name, stamp in callers.items():
        other = workers.get(name, stamp)
        if other == stamp:
            continue
        if SEPARATOR in name:
            differences.append(name.replace(SEPARATOR, ".")[:200])
        elif stamp.startswith(_DIGEST_PREFIX) or other.startswith(_DIGEST_PREFIX):
            differences.append(f"another version of the module {name:.200}")
        else:
            differences.append(f"{name:.200} {other:.64} instead of {stamp:.64}")
    if len(differences) > MAX_DIFFERENCES:
        differences[MAX_DIFFERENCES:] = [f"{len(differences) - MAX_DIFFERENCES} more"]
    return tuple(differences)


def _stamp(module: Module) -> str:
    return _DIGEST_PREFIX + digest_file(module.file) if module.distribution is None else module.distribution.version


class ImportObserver:
    """An entry of ``sys.meta_path`` that stamps each module just before it is imported, and finds none itself."""

    def __init__(self) -> None:
        self._new: Stamps = {}
        #: The packages whose modules need no stamps of their own.
        self._covered = set(sys.stdlib_module_names)
        self._state = threading.local()
        self._call_began_at = math.inf
        sys.meta_path.insert(0, self)

    def begin_call(self) -> None:
        """Ignore the files that are written from now on. A function may generate a different module in each call."""
        self._call_began_at = time.time() - _FILE_CLOCK_LAG_S

    def take(self) -> Stamps:
        """Return the stamps of the modules that were imported since the last call."""
        new, self._new = self._new, {}
        return new

    def find_spec(self, name: str, _path: object = None, _target: object = None) -> ModuleSpec | None:
        parts = name.split(".")
        is_covered = any(".".join(parts[:end]) in self._covered for end in range(1, len(parts) + 1))
        if is_covered or getattr(self._state, "is_searching", False):
            return None
        self._state.is_searching = True
        try:
            spec = find_spec(name)
            module = None if spec is None else identify(name, spec)
            if module is not None and not self._is_generated(module):
                self._new[name] = _stamp(module)
                if module.distribution is not None:
                    self._covered.add(name)
        finally:
            self._state.is_searching = False
        return None

    def _is_generated(self, module: Module) -> bool:
        with contextlib.suppress(OSError):  # it is in an archive
            return module.file.stat().st_ctime >= self._call_began_at
        return False
