"""The pickling of many objects of one class. Examining each takes several times as long as pickling it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from swarm.apps.programs.encoding.pickling import Pickler, are_instances_alike
from swarm.apps.programs.pickles.restrictions import may_be_shared


class BulkPickler(Pickler):
    """A pickler that examines only the first instance of an ordinary class. Its pickles are those of ``Pickler``."""

    def __init__(self, known: Mapping[str, object], inspect: Callable[[Any], None] | None, file: object = None) -> None:
        self._is_ordinary: Final[dict[type, bool]] = {}
        super().__init__(known, inspect, file)

    def reducer_override(self, value: Any) -> Any:
        kind = type(value)
        is_ordinary = self._is_ordinary.get(kind)
        if is_ordinary:
            return NotImplemented
        reduced = super().reducer_override(value)
        if is_ordinary is None:
            self._is_ordinary[kind] = (
                reduced is NotImplemented and are_instances_alike(value) and not may_be_shared(kind)
            )
        return reduced
