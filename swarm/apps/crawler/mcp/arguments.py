"""The validation of tool arguments.

Clients and models depart from a tool's schema in a few ways that leave no doubt about the meaning. Those are converted
before the schema is enforced.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any, Final

import jsonschema_rs
import orjson

from swarm.errors import MalformedInput

#: What clients that send every argument put in those that were not chosen.
_ABSENT: Final = (None, "", "null", ["null"])


def read_arguments(given: Mapping[str, Any], schema: dict[str, Any]) -> dict[str, Any]:
    """Return arguments that match a tool's schema, which is the allowlist of its options.

    Raises:
        MalformedInput: An argument is unknown, missing or invalid.
    """
    properties = schema["properties"]
    arguments = {}
    for spelling, value in given.items():
        name = spelling.replace("_", "-")
        if name not in properties:
            raise MalformedInput(f"unknown argument {name}", hint=f"valid arguments: {', '.join(properties)}")
        if value in _ABSENT:
            continue
        if name in arguments:
            raise MalformedInput(f"{name} is given twice")
        arguments[name] = _convert(value, properties[name]["type"])
    try:
        jsonschema_rs.validate(schema, arguments)
    except jsonschema_rs.ValidationError as exc:
        raise MalformedInput(": ".join(map(str, (*exc.instance_path[:1], exc.message)))) from exc
    return arguments


def _convert(value: Any, json_type: str) -> Any:
    """Convert JSON in a string, one string for a list, and a whole number such as 5.0."""
    if isinstance(value, str) and json_type != "string":
        if json_type == "array" and not value.lstrip().startswith("["):
            return [value]
        with contextlib.suppress(orjson.JSONDecodeError):  # the schema then rejects the string
            value = orjson.loads(value)
    if isinstance(value, float) and value.is_integer():
        return int(value)
    return value
