"""The pickling of many objects of one class. Examining each takes several times as long as pickling it."""

from __future__ import annotations

import functools
from typing import Any

from swarm.dropin.encoding.pickling import Pickler, is_definition
from swarm.dropin.pickles.snapshot import is_own

__all__: list[str] = []


class BulkPickler(Pickler):
    """A pickler that examines only the first instance of each of the program's ordinary classes."""

    @functools.cached_property
    def _ordinary(self) -> set[type]:
        return set()

    def reducer_override(self, value: Any) -> Any:
        kind = type(value)
        if kind in self._ordinary:
            return NotImplemented
        reduced = super().reducer_override(value)
        if reduced is NotImplemented and is_own(kind.__module__) and not is_definition(value):
            self._ordinary.add(kind)
        return reduced
