"""Uploads of the arguments that are too large for their tasks."""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Iterator, Mapping
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

import attrs
from cachetools import LRUCache

from swarm.content.call_values import InputFile
from swarm.content.calls import PART_NAME
from swarm.content.cid import LEAF_BYTES
from swarm.errors import ApiError
from swarm.model import Cid, JobId

if TYPE_CHECKING:
    from swarm.client import Client

__all__: list[str] = []

MAX_REMEMBERED_PARTS: Final = 10_000
#: A request may have 4 MiB, which must leave room for the CIDs.
MAX_REQUEST_BYTES: Final = 4_100_000

#: The CID and the content of arguments that fit in one block.
Block = tuple[Cid, bytes]


@attrs.define
class _Part:
    lock: threading.Lock = attrs.field(factory=threading.Lock)
    file: InputFile | None = None


class ArgumentUploader:
    """The uploader for one job. It is thread-safe."""

    def __init__(self, client: Client, job: JobId) -> None:
        self._client: Final = client
        self._job: Final = job
        self._lock: Final = threading.Lock()
        #: By the digest of their content, so that an object that has changed is sent again.
        self._parts: Final[LRUCache[bytes, _Part]] = LRUCache(MAX_REMEMBERED_PARTS)
        self._accepts_batches = True

    def upload_part(self, content: memoryview) -> InputFile | None:
        """Return the input that holds a part of a call's arguments, or None if the part is small and new."""
        digest = hashlib.sha256(content).digest()
        with self._lock:
            is_new = digest not in self._parts
            part = self._parts.setdefault(digest, _Part())
        if is_new and len(content) < LEAF_BYTES:
            return None
        with part.lock:
            if part.file is None:
                ref = self._client.upload_input(self._job, bytes(content))
                part.file = InputFile(cid=ref.cid, size_bytes=ref.size_bytes, name=PART_NAME)
            return part.file

    def upload_batch(self, blocks: Mapping[int, Block]) -> dict[int, ApiError]:
        """Upload the arguments of calls, by their numbers, and return the errors of those that the root rejects."""
        return {number: error for group in _group_blocks(blocks) for number, error in self._upload_group(group).items()}

    def _upload_group(self, group: Mapping[int, Block]) -> dict[int, ApiError]:
        if self._accepts_batches:
            try:
                self._client.upload_small_inputs(self._job, dict(group.values()))
            except ApiError as exc:  # the root may be older than 0.4.0, or have room for only some
                if exc.status == HTTPStatus.SERVICE_UNAVAILABLE:  # the client has retried already
                    return dict.fromkeys(group, exc)
                self._accepts_batches = exc.status not in (HTTPStatus.NOT_FOUND, HTTPStatus.METHOD_NOT_ALLOWED)
            else:
                return {}
        errors = {}
        for number, (_, data) in group.items():
            try:
                self._client.upload_input(self._job, data)
            except ApiError as exc:
                errors[number] = exc
        return errors


def _group_blocks(blocks: Mapping[int, Block]) -> Iterator[dict[int, Block]]:
    group: dict[int, Block] = {}
    size_bytes = 0
    for number, (cid, data) in blocks.items():
        if size_bytes + len(data) > MAX_REQUEST_BYTES:
            yield group
            group = {}
            size_bytes = 0
        group[number] = cid, data
        size_bytes += len(data)
    if group:
        yield group
