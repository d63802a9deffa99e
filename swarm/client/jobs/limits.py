"""Validation of option values against the API's limits.

The root enforces the same limits, but its errors name JSON paths instead of options. The limits are read from the
request types in ``swarm.wire``. Messages never include the value, which may be a secret.
"""

from __future__ import annotations

import functools
import re
from typing import Any

from msgspec import inspect, structs

from swarm.errors import ConfigurationError


def check_limit(option: str, value: object, request_type: type, field: str, *, hint: str | None = None) -> None:
    """Raise ``ConfigurationError`` if an option's value is outside the limits of the field that it is sent in."""
    if value is not None and (violation := _find_violation(value, field_constraints(request_type, field))):
        raise ConfigurationError(f"{option} {violation}", hint=hint)


@functools.cache
def field_constraints(request_type: type, field: str) -> Any:
    """Return msgspec's description of a field's type, including its constraints."""
    return inspect.type_info(next(info.type for info in structs.fields(request_type) if info.name == field))


def _find_violation(value: Any, constraints: inspect.Type) -> str | None:
    match constraints:
        case inspect.Metadata(type=inner) | inspect.UnionType(types=(inner, inspect.NoneType())):
            return _find_violation(value, inner)
        case inspect.VarTupleType(item_type=inner) | inspect.DictType(value_type=inner):
            if constraints.max_length is not None and len(value) > constraints.max_length:
                return f"can be given at most {constraints.max_length} times"
            items = value.values() if isinstance(value, dict) else value
            return next(filter(None, (_find_violation(item, inner) for item in items)), None)
        case inspect.IntType(le=int(limit)) if value > limit:
            return f"can be at most {limit}"
        case inspect.IntType(ge=int(limit)) if value < limit:
            return f"must be at least {limit}"
        case inspect.BytesType(max_length=int(limit)) if len(value) > limit:
            return f"can be at most {limit} bytes long"
        case inspect.StrType(max_length=int(limit)) if len(value) > limit:
            return f"can be at most {limit} characters long"
        case inspect.StrType(min_length=1) if not value:
            return "cannot be empty"
        case inspect.StrType(pattern=str(pattern)) if not re.search(pattern, value):
            return "has an invalid value"
    return None
