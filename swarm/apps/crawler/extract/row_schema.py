"""Validation of records against a requester's JSON Schema. Invalid records are marked with the reason.

Selectors return strings, so numeric strings are converted if the schema expects a number or an integer. A field without
a match counts as missing. External references are never fetched.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Mapping
from itertools import islice
from typing import Any, Final

import orjson

from swarm.apps.crawler.extract.auto.page_types import GUESSED
from swarm.content.manifest import SCHEMA_VIOLATION, UNREADABLE_NUMBERS
from swarm.errors import MalformedInput

MAX_SCHEMA_BYTES: Final = 16 * 1024
#: Per record.
MAX_REPORTED_ERRORS: Final = 3
MAX_DETAIL_CHARACTERS: Final = 500
_NUMBER: Final = re.compile(r"-?(?:0|[1-9][0-9]{0,17})(\.[0-9]+)?(?:[eE][+-]?[0-9]{1,3})?")
_NUMERIC: Final = frozenset({"number", "integer"})


class RowSchema:
    """A compiled schema. Create it with ``read_schema``."""

    def __init__(self, schema: dict[str, Any]) -> None:
        import jsonschema_rs

        try:
            self._validator = jsonschema_rs.validator_for(schema, offline=True)
        except ValueError as exc:  # includes ValidationError, whose message has several lines
            raise MalformedInput(f"invalid schema: {str(exc).partition(chr(10))[0][:400]}") from exc
        fields = schema.get("properties")
        self._numeric_fields = [
            name for name, subschema in (fields if isinstance(fields, dict) else {}).items() if _is_number(subschema)
        ]
        required = schema.get("required")
        self._required = frozenset(required if isinstance(required, list) else ())

    def validate(self, record: Mapping[str, Any]) -> dict[str, Any]:
        """Return a record with its numbers converted, plus ``_reason`` and ``_detail`` if it is invalid."""
        row = dict(record)
        for name in self._numeric_fields:
            text = row.get(name)
            if isinstance(text, str) and _NUMBER.fullmatch(text):
                row[name] = orjson.loads(text)
        instance = {name: value for name, value in row.items() if value is not None or name in self._required}
        instance.pop(GUESSED, None)
        instance.pop(UNREADABLE_NUMBERS, None)
        errors = []
        for error in islice(self._validator.iter_errors(instance), MAX_REPORTED_ERRORS):
            path = ".".join(map(str, error.instance_path))
            errors.append(f"{path}: {error.message}" if path else error.message)
        return (
            row | {"_reason": SCHEMA_VIOLATION, "_detail": "; ".join(errors)[:MAX_DETAIL_CHARACTERS]} if errors else row
        )


def read_schema(schema: Mapping[str, Any]) -> RowSchema:
    """Compile a JSON Schema.

    Raises:
        MalformedInput: The schema is invalid, too large or too deeply nested, or has an external reference.
    """
    try:
        text = orjson.dumps(schema, option=orjson.OPT_SORT_KEYS)
    except orjson.JSONEncodeError as exc:
        raise MalformedInput(f"cannot serialize the schema as JSON: {exc}") from exc
    if len(text) > MAX_SCHEMA_BYTES:
        raise MalformedInput(
            f"the schema has {len(text)} bytes; the limit is {MAX_SCHEMA_BYTES} because it is sent with every task"
        )
    return _compile(text)


@functools.lru_cache(maxsize=64)  # all tasks of a job share one schema
def _compile(text: bytes) -> RowSchema:
    return RowSchema(orjson.loads(text))


def _is_number(subschema: object) -> bool:
    types = subschema.get("type") if isinstance(subschema, dict) else None
    return (isinstance(types, str) and types in _NUMERIC) or (
        isinstance(types, list) and "string" not in types and not _NUMERIC.isdisjoint(types)
    )
