"""The endpoints from which a page loads its lists.

A list that stops growing has ended only if its endpoint still responds in the same form. Many APIs report an error with
status 200, and the page then shows nothing.
"""

from __future__ import annotations

import re
from typing import Final

import orjson

from swarm.apps.crawler.extract.claims import read_json_claims

_DIGITS: Final = re.compile(r"\d+")
#: A parameter that selects one of a script's functions.
_ACTION: Final = re.compile(r"\b(?:action|method|op|do)=[^&]*")
#: The key of a response that is itself a list.
_WHOLE: Final = ""


class Feeds:
    """The JSON endpoints that have returned a list to one page."""

    def __init__(self) -> None:
        #: For each endpoint, the keys under which it first returned a list.
        self._keys: dict[str, set[str]] = {}
        #: For each endpoint, the status that came with that list, such as ``code=0``.
        self._statuses: dict[str, set[str]] = {}
        self._broken: dict[str, str] = {}

    def __contains__(self, url: str) -> bool:
        return _get_endpoint(url) in self._keys

    def record(self, url: str, body: bytes) -> None:
        """Record a successful response with a body."""
        endpoint = _get_endpoint(url)
        fields, status = _read_fields(url, body)
        has_same_status = status <= self._statuses.get(endpoint, set()) or _has_items(fields)
        if endpoint not in self._keys:
            if keys := {key for key, value in fields.items() if _has_items(value)}:
                self._keys[endpoint] = keys
                self._statuses[endpoint] = status
        elif (has_same_status and self._keys[endpoint] & fields.keys()) or body.strip() in (b"{}", b"null"):
            self._broken.pop(endpoint, None)
        else:
            self._broken[endpoint] = url

    def list_broken(self) -> list[str]:
        """Return the URLs whose response was the last from its endpoint, and had no place for the list."""
        return list(self._broken.values())


def _get_endpoint(url: str) -> str:
    path, _, query = url.partition("?")
    return "&".join([_DIGITS.sub("", path), *_ACTION.findall(query)])


def _read_fields(url: str, body: bytes) -> tuple[dict[str, object], set[str]]:
    """Return the fields of a JSON response, or none if it is only an error, and its status."""
    try:
        value = orjson.loads(body)
    except orjson.JSONDecodeError:
        return {}, set()
    if not isinstance(value, dict):
        return {_WHOLE: value}, set()
    claims = read_json_claims(value, {}, url=url, is_first=False)
    data = {key: field for key, field in value.items() if key != "errors"}
    return (value if _has_items(data) or not claims.error else {}), set(claims.frame)


def _has_items(value: object, depth: int = 4) -> bool:
    if isinstance(value, dict):
        return depth > 0 and any(_has_items(field, depth - 1) for field in value.values())
    return isinstance(value, list) and bool(value)
