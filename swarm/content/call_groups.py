"""The arguments and the result of a task that holds several consecutive calls of ``Pool.map``.

Each call's arguments and record are encoded as those of a single call are. The group's record is a binary one, whose
only value is a ``GroupResult`` in MessagePack.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Final

import msgspec

from swarm.content.calls import MAX_GROUP_SIZE
from swarm.content.environment import EnvironmentReport
from swarm.content.serialization.layout import READ_ERRORS, RESULT_TAG, RecordWriter, read_first_tag, split_record
from swarm.errors import MalformedInput
from swarm.wire import Count

#: An automatic group ends once its results take this much.
MAX_AUTOMATIC_BYTES: Final = 4_000_000
_TAG: Final = "group"


class Failure(msgspec.Struct, frozen=True):
    """What the task of a single call would have failed with."""

    reason: str
    detail: str
    report: str = ""


class Span(msgspec.Struct, frozen=True, omit_defaults=True):
    """One failed call, or consecutive calls that differ only in their records."""

    records: Annotated[list[bytes], msgspec.Meta(max_length=MAX_GROUP_SIZE)] = []
    failure: Failure | None = None
    #: The number of the task's attachments that it has returned. They follow those of the earlier spans.
    files: Count = 0
    undone: tuple[str, ...] = ()
    environment: EnvironmentReport | None = None

    def __post_init__(self) -> None:
        if bool(self.records) == (self.failure is not None):
            raise ValueError("a span must have either records or a failure")

    @property
    def size(self) -> int:
        return len(self.records) if self.failure is None else 1


class GroupResult(msgspec.Struct, frozen=True, omit_defaults=True):
    """The outcomes of a group's first calls. Only an automatic group leaves calls, which its pool sends again."""

    spans: list[Span] = []
    output: str = ""
    #: The first of the calls that are left has failed an attempt.
    has_failed_next: bool = False

    @property
    def size(self) -> int:
        return sum(span.size for span in self.spans)


class _RawResult(msgspec.Struct):
    """A result whose spans are decoded one by one, because many of them could exhaust the memory."""

    spans: Annotated[list[msgspec.Raw], msgspec.Meta(max_length=MAX_GROUP_SIZE)] = []
    output: str = ""
    has_failed_next: bool = False


_decode_span: Final = msgspec.msgpack.Decoder(Span).decode


def join_arguments(calls: Sequence[bytes]) -> bytes:
    return msgspec.msgpack.encode(calls)


def split_arguments(data: bytes, size: int) -> list[bytes]:
    """Return the arguments of each of a group's calls, or raise ``MalformedInput``."""
    try:
        calls = msgspec.msgpack.decode(data, type=list[bytes])
    except msgspec.DecodeError as exc:
        raise MalformedInput(f"they are not those of a group: {exc}") from exc
    if len(calls) != size:
        raise MalformedInput(f"the group has {size:,} calls, but arguments for {len(calls):,}")
    return calls


def encode_group(result: GroupResult) -> bytes:
    writer = RecordWriter()
    writer.add(_TAG, [], buffer=memoryview(msgspec.msgpack.encode(result)))
    writer.add(RESULT_TAG, [None], slots=[0])
    return writer.finish()


def decode_group(record: bytes) -> GroupResult | None:
    """Return the result of a group, or None for the record of a single call.

    Raises:
        MalformedInput: The result is invalid.
    """
    if read_first_tag(record) != _TAG:
        return None
    try:
        _, buffers = split_record(record)
        raw = msgspec.msgpack.decode(buffers, type=_RawResult)
        spans: list[Span] = []
        size = 0
        for data in raw.spans:
            spans.append(_decode_span(data))
            size += spans[-1].size
            if size > MAX_GROUP_SIZE:
                raise ValueError("it has too many calls")
        return GroupResult(spans, raw.output, raw.has_failed_next)
    except READ_ERRORS as exc:
        raise MalformedInput(f"invalid result of a group: {exc!s:.300}") from exc
