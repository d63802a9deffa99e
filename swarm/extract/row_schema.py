"""Does a record fit the JSON Schema that its requester gave? One that doesn't is kept apart, with the reason.

Selectors give texts. So a field that the schema calls a number or an integer becomes one where its text is one, and a
field that was found nowhere counts as missing. Nothing is fetched that a schema refers to.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Mapping
from typing import Any, Final

import orjson

from swarm.errors import MalformedInput

__all__ = ["BROKEN", "RowSchema", "read_schema"]

#: The ``_reason`` of a record that breaks the schema; its ``_detail`` says how.
BROKEN: Final = "schema"
MAX_SCHEMA_BYTES: Final = 16 * 1024
#: Of a record; each is a clause.
MAX_TOLD: Final = 3
MAX_DETAIL_CHARACTERS: Final = 500
_NUMBER: Final = re.compile(r"-?(?:0|[1-9][0-9]{0,17})(\.[0-9]+)?(?:[eE][+-]?[0-9]{1,3})?")
_NUMERIC: Final = frozenset({"number", "integer"})


class RowSchema:
    """See the module; made by ``read_schema``."""

    def __init__(self, schema: dict[str, Any]) -> None:
        import jsonschema_rs

        try:
            self._validator = jsonschema_rs.validator_for(schema, offline=True)
        except ValueError as fault:  # ValidationError is one; its text goes on over lines
            raise MalformedInput(f"the schema can't be used: {str(fault).partition(chr(10))[0][:400]}") from fault
        fields = schema.get("properties")
        self._numbers = [
            name for name, said in (fields if isinstance(fields, dict) else {}).items() if _is_number(said)
        ]
        required = schema.get("required")
        self._required = frozenset(required if isinstance(required, list) else ())

    def judged(self, record: Mapping[str, Any]) -> dict[str, Any]:
        """A record with its numbers; with ``_reason`` and ``_detail`` where it breaks the schema."""
        row = dict(record)
        for name in self._numbers:
            text = row.get(name)
            if isinstance(text, str) and _NUMBER.fullmatch(text):
                row[name] = orjson.loads(text)
        there = {name: value for name, value in row.items() if value is not None or name in self._required}
        faults = []
        for fault in self._validator.iter_errors(there):
            where = ".".join(map(str, fault.instance_path))
            faults.append(f"{where}: {fault.message}" if where else fault.message)
            if len(faults) == MAX_TOLD:
                break
        return row | {"_reason": BROKEN, "_detail": "; ".join(faults)[:MAX_DETAIL_CHARACTERS]} if faults else row


def read_schema(schema: Mapping[str, Any]) -> RowSchema:
    """Read a JSON Schema.

    Raises:
        MalformedInput: it isn't one, is too long or too deep, or refers to another.
    """
    try:
        text = orjson.dumps(schema, option=orjson.OPT_SORT_KEYS)
    except orjson.JSONEncodeError as fault:
        raise MalformedInput(f"the schema can't be written as JSON: {fault}") from fault
    if len(text) > MAX_SCHEMA_BYTES:
        raise MalformedInput(f"a schema of {len(text)} bytes where at most {MAX_SCHEMA_BYTES} travel with each task")
    return _read(text)


@functools.lru_cache(maxsize=64)  # all tasks of a job have the same
def _read(text: bytes) -> RowSchema:
    return RowSchema(orjson.loads(text))


def _is_number(said: object) -> bool:
    kinds = said.get("type") if isinstance(said, dict) else None
    return (isinstance(kinds, str) and kinds in _NUMERIC) or (
        isinstance(kinds, list) and "string" not in kinds and not _NUMERIC.isdisjoint(kinds)
    )
