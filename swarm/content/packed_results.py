"""The JSON form of the results that ``swarm.apps.programs.encoding.results`` has packed. It is only ever shown."""

from __future__ import annotations

import contextlib
from typing import Any, Final

from swarm.content.call_json import dump_json
from swarm.content.dropin_format import OBJECTS, PICKLE
from swarm.content.serialization.json_forms import convert_node

#: JSON repeats a shared value each time that it occurs, and has no cycles.
_MAX_GROWTH: Final = 20
_MAX_DEPTH: Final = 40


def convert_packed(value: Any, size_bytes: int) -> Any:
    """Show objects by their attributes. A pickle, and objects that JSON cannot hold, are shown by their size."""
    if type(value) is list:
        return [_convert_one(item, size_bytes // len(value)) if type(item) is dict else item for item in value]
    return _convert_one(value, size_bytes)


def _convert_one(value: Any, size_bytes: int) -> Any:
    match value:
        case {"$pickle": {"$bytes": str()}} if len(value) == 1:
            return {PICKLE: {"size_bytes": size_bytes}}
        case {"$objects": [*_, ["value", "@", int(index)]] as steps} if len(value) == 1:
            with contextlib.suppress(LookupError, TypeError, ValueError, RecursionError):  # the steps are untrusted
                return _Converter(steps).convert(index, 0)
            return {OBJECTS: {"size_bytes": size_bytes}}
    return value


class _Converter:
    def __init__(self, steps: Any) -> None:
        self._steps: Final = steps
        self._fills: Final = {step[2]: step for step in steps if step[0] == "fill"}
        self._left_bytes = _MAX_GROWTH * len(dump_json(steps))

    def convert(self, index: int, depth: int) -> Any:
        action = self._steps[index][0]
        parts = self._read_parts(self._steps[index], depth)
        if action in ("value", "member"):
            return parts[-1]
        if action != "create":
            return {f"${action}": parts}
        _, name = self._read_parts(self._steps[parts[0]], depth)
        _, count, *filling = self._read_parts(self._fills[index], depth) if index in self._fills else (index, 0)
        items = filling[:count]
        if name in ("dict", "OrderedDict", "Counter", "defaultdict"):
            return _convert_pairs(items)
        items = parts[1:] + items
        if name == "frozendict":
            return _convert_pairs(items)
        if name in ("list", "tuple", "set", "frozenset"):
            return items
        return _convert_pairs(filling[count:] + (["$items", items] if items else []))

    def _read_parts(self, step: Any, depth: int) -> list[Any]:
        self._left_bytes -= len(dump_json(step))
        if self._left_bytes < 0 or depth > _MAX_DEPTH:
            raise ValueError("the value is too large or too deep")
        _, marks, *items = step
        return [self.convert(item, depth + 1) if mark == "@" else item for mark, item in zip(marks, items, strict=True)]


def _convert_pairs(items: list[Any]) -> object:
    return convert_node("dict", items[::2] + items[1::2], memoryview(b""))
