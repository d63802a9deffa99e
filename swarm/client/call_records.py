"""The JSON form of a call's record, for readers other than a pool."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from swarm.client.downloads import name_file
from swarm.content.manifest import ContentRef
from swarm.content.serialization.records import to_json_record
from swarm.errors import MalformedInput
from swarm.model import Cid


def convert_record(record: bytes, attachments: Sequence[ContentRef]) -> tuple[dict[str, Any], dict[str, Cid]]:
    """Return a binary record as JSON, and the CID of each returned file by the relative path at which it is saved.

    Raises:
        MalformedInput: The record is invalid.
    """
    files: dict[str, Cid] = {}

    def describe_files(value: Any) -> Any:
        match value:
            case {"$dict": dict(escaped)} if len(value) == 1:
                return {"$dict": {key: describe_files(item) for key, item in escaped.items()}}
            case {"$file": parts} if len(value) == 1:
                name, ref = _find_file(parts, attachments)
                path = name_file("", "", ref.cid, name)
                files[path] = ref.cid
                return {"$file": {"name": name, "cid": ref.cid, "size_bytes": ref.size_bytes, "path": path}}
            case dict():
                return {key: describe_files(item) for key, item in value.items()}
            case list():
                return [describe_files(item) for item in value]
        return value

    document = to_json_record(record)
    return describe_files(document) if attachments else document, files


def _find_file(parts: object, attachments: Sequence[ContentRef]) -> tuple[str, ContentRef]:
    match parts:
        case [str(name), int(index)] if 0 <= index < len(attachments):
            return name, attachments[index]
    raise MalformedInput("the record refers to a file that the result does not have")
