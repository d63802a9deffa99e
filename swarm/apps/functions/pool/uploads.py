"""Uploads of the arguments that are too large for their tasks."""

from __future__ import annotations

import threading
from collections.abc import Iterable, Iterator, Mapping
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

import attrs
from blake3 import blake3
from cachetools import LRUCache

from swarm.content.calls import ArgumentPart, link_parts
from swarm.content.manifest import ContentRef
from swarm.content.serialization.codec import Encoded
from swarm.errors import ApiError
from swarm.ipfs.cid import LEAF_BYTES, raw_cid
from swarm.model import Cid, JobId
from swarm.wire import MAX_CONTENTS_PER_CALL

if TYPE_CHECKING:
    from swarm.client.client import Client

MAX_REMEMBERED_PARTS: Final = 10_000
#: A request may have 4 MiB, which must leave room for the CIDs.
MAX_REQUEST_BYTES: Final = 4_100_000

#: The blocks of one call's arguments that are uploaded with its batch.
Blocks = dict[Cid, bytes]


@attrs.define
class _Part:
    lock: threading.Lock = attrs.field(factory=threading.Lock)
    content: ContentRef | None = None


class ArgumentUploader:
    """The uploader for one job. It is thread-safe."""

    def __init__(self, client: Client, job: JobId) -> None:
        self._client: Final = client
        self._job: Final = job
        self._lock: Final = threading.Lock()
        #: By the digest of their content, so that an object that has changed is sent again.
        self._parts: Final[LRUCache[bytes, _Part]] = LRUCache(MAX_REMEMBERED_PARTS)

    def split(self, arguments: Encoded, blocks: Blocks) -> tuple[ContentRef, tuple[ArgumentPart, ...]]:
        """Upload the large or repeated parts of arguments, and add the rest to ``blocks``.

        Returns:
            The whole arguments, and their parts if there are several.
        """
        data = arguments.data
        parts = []
        offset = 0
        for start, end in arguments.parts:
            if (content := self._upload_part(memoryview(data)[start:end])) is not None:
                if offset < start:
                    parts.append(self._add_rest(data[offset:start], blocks))
                parts.append(ArgumentPart(content, is_cached=True))
                offset = end
        if offset < len(data):
            parts.append(self._add_rest(data[offset:], blocks))
        whole, nodes = link_parts(parts)
        blocks.update(nodes)
        return whole, tuple(parts) if nodes else ()

    def _add_rest(self, data: bytes, blocks: Blocks) -> ArgumentPart:
        if _measure(blocks) + len(data) > LEAF_BYTES:
            return ArgumentPart(self._client.upload_input(self._job, data), is_cached=True)
        cid = raw_cid(data)
        blocks[cid] = data
        return ArgumentPart(ContentRef(cid, len(data)))

    def _upload_part(self, data: memoryview) -> ContentRef | None:
        """Return the input that holds a part of a call's arguments, or None if the part is small and new."""
        digest = blake3(data).digest()
        with self._lock:
            is_new = digest not in self._parts
            part = self._parts.setdefault(digest, _Part())
        if is_new and len(data) < LEAF_BYTES:
            return None
        with part.lock:
            if part.content is None:
                part.content = self._client.upload_input(self._job, bytes(data))
            return part.content

    def upload_batch(self, batch: Mapping[int, Blocks]) -> dict[int, ApiError]:
        """Upload the arguments of calls, by their numbers, and return the errors of those that the root rejects."""
        return self._upload_groups(_group_calls(batch))

    def _upload_groups(self, groups: Iterable[Mapping[int, Blocks]]) -> dict[int, ApiError]:
        errors: dict[int, ApiError] = {}
        for group in groups:
            inputs = {cid: data for blocks in group.values() for cid, data in blocks.items()}
            try:
                self._client._upload_small_inputs(self._job, inputs)
            except ApiError as exc:
                if len(group) == 1 or exc.status == HTTPStatus.SERVICE_UNAVAILABLE:  # the client has retried already
                    errors |= dict.fromkeys(group, exc)
                else:  # the root may have room for some
                    errors |= self._upload_groups({number: blocks} for number, blocks in group.items())
        return errors


def _measure(blocks: Blocks) -> int:
    return sum(map(len, blocks.values()))


def _group_calls(batch: Mapping[int, Blocks]) -> Iterator[dict[int, Blocks]]:
    group: dict[int, Blocks] = {}
    size_bytes = count = 0
    for number, blocks in batch.items():
        if size_bytes + _measure(blocks) > MAX_REQUEST_BYTES or count + len(blocks) > MAX_CONTENTS_PER_CALL:
            yield group
            group = {}
            size_bytes = count = 0
        group[number] = blocks
        size_bytes += _measure(blocks)
        count += len(blocks)
    if group:
        yield group
