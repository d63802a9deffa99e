"""The formats of the output of a call with ``relays_output``. ``docs/reference/output.md`` has the rules."""

from __future__ import annotations

import enum
import zlib
from collections.abc import Iterator
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from swarm.errors import MalformedInput
from swarm.wire import Count, Request, Response, TaskIdText

MAX_TAIL_CHARS: Final = 4_000
#: The limit on one call's channels together.
MAX_OUTPUT_BYTES: Final = 32_000_000
#: After this many changes of channel, only the order within each channel is kept.
MAX_RUNS: Final = 200_000
#: This leaves room for the runs, and for data that grows when it is compressed.
MAX_ENCODED_BYTES: Final = MAX_OUTPUT_BYTES + 10 * MAX_RUNS
MAX_PIECE_BYTES: Final = 64 * 1024
#: The descriptor of a child's socket for log records. The worker answers each line with one byte.
LOG_VARIABLE: Final = "SWARM_LOG_DESCRIPTOR"


class Channel(enum.IntEnum):
    #: Log records, as lines of JSON. A line with only a number ends the output of the group's call with that index.
    LOG = 0
    STDOUT = 1
    STDERR = 2


class Transcript(msgspec.Struct, array_like=True):
    """The output of one attempt."""

    channels: dict[Channel, bytearray] = {}
    #: The order of the output: a channel, and its size when another channel followed.
    runs: Annotated[list[tuple[Channel, Count]], Meta(max_length=MAX_RUNS)] = []
    dropped_bytes: Count = 0

    def add(self, channel: Channel, data: bytes) -> None:
        kept = data[: MAX_OUTPUT_BYTES - sum(map(len, self.channels.values()))]
        self.dropped_bytes += len(data) - len(kept)
        if not kept:
            return
        self.channels.setdefault(channel, bytearray()).extend(kept)
        if self.runs and self.runs[-1][0] is channel:
            self.runs.pop()
        if len(self.runs) < MAX_RUNS:
            self.runs.append((channel, len(self.channels[channel])))

    def iter_runs(self) -> Iterator[tuple[Channel, int]]:
        """Yield the runs, and then the end of each channel."""
        yield from self.runs
        yield from ((channel, len(data)) for channel, data in self.channels.items())


class Piece(Request, frozen=True):
    """A part of a running call's output."""

    channel: Channel
    offset: Count
    data: Annotated[bytes, Meta(max_length=MAX_PIECE_BYTES)]


class NewOutput(Request, frozen=True):
    """The output of a running call since its worker's last accepted request."""

    pieces: Annotated[tuple[Piece, ...], Meta(max_length=len(Channel))] = ()
    #: Instead of pieces, the end of the output of a call without ``relays_output``.
    tail: Annotated[str, Meta(max_length=MAX_TAIL_CHARS)] = ""


class OutputReceipt(Response, frozen=True):
    """The root's response to new output, which it accepts only while the caller reads it."""

    is_accepted: bool


class LiveOutput(Response, frozen=True):
    """The new output of a job's running calls, by task."""

    tasks: dict[TaskIdText, list[Piece]] = msgspec.field(default_factory=dict)


def decode_transcript(data: bytes) -> Transcript:
    """Parse an untrusted transcript in zlib-compressed MessagePack, or raise ``MalformedInput``."""
    try:
        return msgspec.msgpack.decode(zlib.decompressobj().decompress(data, MAX_ENCODED_BYTES), type=Transcript)
    except (zlib.error, msgspec.DecodeError, RecursionError) as exc:
        raise MalformedInput(f"the worker's transcript is invalid: {exc}") from exc
