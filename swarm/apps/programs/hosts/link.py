"""The link between a hub and an agent: many connections over the input and output of one command.

Only the agent opens connections, and all lead to the same server. Each has its own window, so that a large download
never delays the worker's other requests. Every frame ends with a newline, because ``srun`` forwards whole lines.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import itertools
import json
import struct
import zlib
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final

from swarm.system.platform.files import enlarge_pipe

#: Either end gives up after this long without data.
SILENCE_S: Final = 30.0
PING_INTERVAL_S: Final = 5.0
MAX_PAYLOAD_BYTES: Final = 256 * 1024
#: It allows 80 MB/s at a round trip of 50 ms.
_WINDOW_BYTES: Final = 4 * 1024 * 1024
#: A smaller amount is not worth a frame of credit.
_CREDIT_BYTES: Final = _WINDOW_BYTES // 8
#: Compression adds a few bytes to random data, and the result must still fit in a frame.
_MAX_DATA_BYTES: Final = MAX_PAYLOAD_BYTES - 1024
#: If compression does not halve a piece of this size, a connection sends the next bytes as they are, which is faster.
_TRIAL_BYTES: Final = 16 * 1024
_UNCOMPRESSED_BYTES: Final = 2 * 1024 * 1024
_BODY_WAIT_S: Final = 0.02
_MAX_STREAMS: Final = 128
#: The kind, the number of the connection, and the size of the payload.
_HEADER: Final = struct.Struct(">BII")

Socket = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Kind(enum.IntEnum):
    PING = 1
    #: A JSON object for the other end itself.
    MESSAGE = 2
    #: A piece of what calls that run in place have recorded.
    RECORDS = 3
    OPEN = 4
    DATA = 5
    #: The receiver has passed on ``_CREDIT_BYTES``.
    CREDIT = 6
    #: Data in the link's zlib stream, which all connections share, because their headers are alike.
    COMPRESSED = 7
    CLOSE = 8


class LinkLost(Exception):
    """The other end has gone, or does not follow the protocol."""


class _Stream:
    """One connection.

    Attributes:
        received: The data that has not been passed on. An empty piece ends it.
        allowed_bytes: How much more the other end may send.
        credit_bytes: How much more this end may send.
    """

    def __init__(self) -> None:
        self.received: Final[asyncio.Queue[bytes]] = asyncio.Queue()
        self.allowed_bytes = _WINDOW_BYTES
        self.credit_bytes = _WINDOW_BYTES
        self.credited: Final = asyncio.Event()


class Link:
    """One end of a link.

    Args:
        pipes: The input and the output.
        on_message: Gets each message from the other end.
        connect: On the hub, opens a connection to its server.
        on_records: On the hub, gets each piece of the records in a thread. Later frames wait for it.
        before_data: On the agent, called before any of the worker's data is sent.
    """

    def __init__(
        self,
        pipes: Socket,
        on_message: Callable[[dict[str, Any]], object],
        *,
        connect: Callable[[], Awaitable[Socket]] | None = None,
        on_records: Callable[[bytes], object] = lambda _: None,
        before_data: Callable[[], object] = lambda: None,
    ) -> None:
        self._reader, self._writer = pipes
        self._on_message: Final = on_message
        self._connect: Final = connect
        self._on_records: Final = on_records
        self._before_data: Final = before_data
        self._streams: Final[dict[int, _Stream]] = {}
        self._compressor: Final = zlib.compressobj(level=1)
        self._decompressor: Final = zlib.decompressobj()
        self._numbers: Final = itertools.count(1)
        self._tasks: Final[set[asyncio.Task[None]]] = set()

    async def run(self) -> None:
        """Receive frames until the other end has gone.

        Raises:
            LinkLost: Always, unless this is cancelled.
        """
        for stream in (self._reader, self._writer):
            _fit_frame(getattr(stream, "_transport", None))  # a reader has no public attribute for it
        self._start(self._ping())
        try:
            while True:
                await self._dispatch(*await self._receive())
        finally:
            for task in self._tasks:
                task.cancel()

    def send_message(self, **fields: object) -> None:
        self.send(Kind.MESSAGE, json.dumps(fields).encode())

    def send(self, kind: Kind, payload: bytes = b"", number: int = 0) -> None:
        if not self._writer.is_closing():
            self._writer.write(b"".join((_HEADER.pack(kind, number, len(payload)), payload, b"\n")))

    def forward(self, local: Socket) -> None:
        """Connect a socket on the host to the hub's server."""
        number = next(self._numbers)
        self._streams[number] = _Stream()
        self.send(Kind.OPEN, number=number)
        self._start(self._relay(number, local))

    async def _receive(self) -> tuple[int, int, bytes]:
        try:
            async with asyncio.timeout(SILENCE_S) as silence:
                kind, number, size_bytes = _HEADER.unpack(await self._reader.readexactly(_HEADER.size))
                if size_bytes > MAX_PAYLOAD_BYTES or not Kind.PING <= kind <= Kind.CLOSE:
                    raise LinkLost("something else has written to the command's output")
                payload = await self._reader.read(size_bytes)
                while len(payload) < size_bytes:  # on a slow uplink, a frame can take longer than the timeout
                    if self._reader.at_eof():
                        raise LinkLost
                    silence.reschedule(asyncio.get_running_loop().time() + SILENCE_S)
                    payload += await self._reader.read(size_bytes - len(payload))
                await self._reader.readexactly(1)
        except TimeoutError:
            raise LinkLost(f"it has not answered for {SILENCE_S:.0f} s") from None
        except (asyncio.IncompleteReadError, OSError):
            raise LinkLost from None
        return kind, number, self._decompress(payload) if kind == Kind.COMPRESSED else payload

    def _decompress(self, payload: bytes) -> bytes:
        with contextlib.suppress(zlib.error):
            data = self._decompressor.decompress(payload, MAX_PAYLOAD_BYTES)
            if len(data) <= _MAX_DATA_BYTES and not self._decompressor.eof:
                return data
        raise LinkLost("it has sent data that cannot be decompressed")

    async def _dispatch(self, kind: int, number: int, payload: bytes) -> None:
        stream = self._streams.get(number)
        if kind == Kind.MESSAGE:
            self._on_message(json.loads(payload))
        elif kind == Kind.RECORDS:
            await asyncio.to_thread(self._on_records, payload)
        elif kind == Kind.OPEN:
            if self._connect is None or stream is not None or len(self._streams) >= _MAX_STREAMS:
                raise LinkLost("it has opened too many connections")
            self._streams[number] = _Stream()
            self._start(self._accept(number, self._connect))
        elif stream is None:  # it is a ping, or this end has closed the connection
            return
        elif kind == Kind.CREDIT:
            stream.credit_bytes += _CREDIT_BYTES
            stream.credited.set()
        else:
            stream.allowed_bytes -= max(1, len(payload))
            if stream.allowed_bytes < -1:  # closing takes one
                raise LinkLost("it has sent more than its window allows")
            stream.received.put_nowait(payload)

    def _start(self, coroutine: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _ping(self) -> None:
        while True:
            self.send(Kind.PING)
            await asyncio.sleep(PING_INTERVAL_S)

    async def _accept(self, number: int, connect: Callable[[], Awaitable[Socket]]) -> None:
        try:
            local = await connect()
        except OSError:
            self._close(number)
        else:
            await self._relay(number, local)

    async def _relay(self, number: int, local: Socket) -> None:
        """Copy in both directions. HTTP needs no half-closed connections, so the end of either closes both."""
        reader, writer = local
        stream = self._streams[number]
        tasks = [
            asyncio.create_task(self._send_data(number, stream, reader)),
            asyncio.create_task(self._deliver_data(number, stream, writer)),
        ]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            writer.close()
            self._close(number)

    def _close(self, number: int) -> None:
        del self._streams[number]
        self.send(Kind.CLOSE, number=number)

    async def _send_data(self, number: int, stream: _Stream, reader: asyncio.StreamReader) -> None:
        uncompressed_bytes = 0
        piece_bytes = _TRIAL_BYTES
        with contextlib.suppress(OSError):
            while data := await _read_piece(reader, min(piece_bytes, stream.credit_bytes)):
                self._before_data()
                if uncompressed_bytes > 0:
                    self.send(Kind.DATA, data, number)
                    uncompressed_bytes -= len(data)
                else:
                    compressed = self._compressor.compress(data) + self._compressor.flush(zlib.Z_SYNC_FLUSH)
                    self.send(Kind.COMPRESSED, compressed, number)
                    if len(compressed) > _TRIAL_BYTES // 2:
                        uncompressed_bytes = _UNCOMPRESSED_BYTES
                piece_bytes = _MAX_DATA_BYTES if uncompressed_bytes > 0 else _TRIAL_BYTES
                stream.credit_bytes -= len(data)
                await self._writer.drain()
                while not stream.credit_bytes:
                    stream.credited.clear()
                    await stream.credited.wait()

    async def _deliver_data(self, number: int, stream: _Stream, writer: asyncio.StreamWriter) -> None:
        delivered_bytes = 0
        while data := await stream.received.get():
            if not writer.is_closing():  # otherwise, its last response must still be sent
                writer.write(data)
                with contextlib.suppress(OSError):
                    await writer.drain()
            delivered_bytes += len(data)
            if delivered_bytes >= _CREDIT_BYTES:
                delivered_bytes -= _CREDIT_BYTES
                stream.allowed_bytes += _CREDIT_BYTES
                self.send(Kind.CREDIT, number=number)


async def _read_piece(reader: asyncio.StreamReader, max_bytes: int) -> bytes:
    """Read what has arrived, but keep a request's headers with the start of its body.

    OpenSSH uses Nagle's algorithm, so a second small frame would wait for a round trip and a delayed ACK.
    """
    data = await reader.read(max_bytes)
    if data.startswith(b"POST ") and data.endswith(b"\r\n\r\n"):
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_BODY_WAIT_S):
                data += await reader.read(max_bytes - len(data))
    return data


def _fit_frame(transport: asyncio.BaseTransport | None) -> None:
    """Let a pipe hold a whole frame, which then takes one turn of the event loop instead of four."""
    if transport is not None and not transport.is_closing() and (pipe := transport.get_extra_info("pipe")):
        enlarge_pipe(pipe.fileno(), MAX_PAYLOAD_BYTES)
