"""Reading and replacing the parameters of a query string or a request body."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any
from urllib.parse import parse_qsl, quote, unquote_plus

import orjson

from swarm.errors import MalformedInput


def read_query(query: str, name: str) -> str | None:
    """Return a parameter of a query string, or None if it is absent."""
    return dict(parse_qsl(query, keep_blank_values=True)).get(name)


def update_query(query: str, values: Mapping[str, Any]) -> str:
    """Set parameters of a query string, removing those that are None. Other parameters keep their spelling."""
    pairs = {name: f"{quote(name)}={quote(_format(value), safe='')}" for name, value in values.items()}
    parts = []
    for part in filter(None, query.split("&")):
        name = unquote_plus(part.partition("=")[0])
        parts.append((name, pairs.pop(name, "") if name in values else part))
    return "&".join(part for name, part in (*parts, *pairs.items()) if part and values.get(name, "") is not None)


def read_body(body: bytes, name: str) -> Any:
    """Return a parameter of a JSON or form body, or None if it is absent. In JSON, dots select nested objects.

    Raises:
        MalformedInput: The body is neither a JSON object nor a form.
    """
    value = _decode_json(body)
    if value is None:
        return read_query(body.decode("latin-1"), name)
    for key in name.split("."):
        value = value.get(key) if isinstance(value, dict) else None
    return value


def update_body(body: bytes, values: Mapping[str, Any]) -> bytes:
    """Set parameters of a body, removing those that are None. See ``read_body``."""
    data = _decode_json(body)
    if data is None:
        return update_query(body.decode("latin-1"), values).encode("latin-1")
    for name, value in values.items():
        *parents, key = name.split(".")
        target = data
        for parent in parents:
            if not isinstance(target.get(parent), dict):
                target[parent] = {}
            target = target[parent]
        if value is None:
            target.pop(key, None)
        else:
            target[key] = value
    return orjson.dumps(data)


def _decode_json(body: bytes) -> dict[str, Any] | None:
    """Decode a JSON object, or return None for a form."""
    if body.lstrip()[:1] not in (b"{", b"[", b"<"):
        return None
    try:
        data = orjson.loads(body)
    except orjson.JSONDecodeError:
        data = None
    if not isinstance(data, dict):
        raise MalformedInput("parameters can be set only in a JSON object or in form data")
    return data


def _format(value: Any) -> str:
    return value if isinstance(value, str) else orjson.dumps(value).decode()
