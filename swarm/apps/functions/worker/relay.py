"""The capture and delivery of the output of calls with ``relays_output``."""

from __future__ import annotations

import contextlib
import os
import socket
import zlib
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
import trio
from msgspec.structs import asdict, replace

from swarm.apps.functions.interpreter import Streams
from swarm.apps.functions.output import PIPE_BYTES
from swarm.content.call_reports import decode_report, encode_report
from swarm.content.capture import TaskDeclined
from swarm.content.manifest import MAX_OUTPUT_BLOCKS, Relayed, RelayedOutput
from swarm.content.transcripts import MAX_PIECE_BYTES, Channel, NewOutput, OutputReceipt, Piece, Transcript
from swarm.errors import ApiError, ApiUnreachable
from swarm.executors.base import Tools
from swarm.executors.details import clean
from swarm.ipfs.cid import LEAF_BYTES, raw_cid
from swarm.ipfs.file_archive import list_cuts
from swarm.model import TaskId
from swarm.system.text.sizes import format_bytes
from swarm.wire import MAX_REPORT_BYTES
from swarm.worker.api.client import ApiClient
from swarm.worker.inputs.root import PATIENCE_S, RETRY_S
from swarm.worker.traffic import Traffic

#: A transcript of up to this size, once compressed, is part of the manifest or the report.
MAX_INLINE_BYTES: Final = 16 * 1024
LIVE_INTERVAL_S: Final = 1.0
#: The interval while nobody reads the live output.
IDLE_INTERVAL_S: Final = 3.0


async def send_live_output(api: ApiClient, task: TaskId, output: NewOutput) -> bool:
    """Send a running call's new output, and return whether the root has accepted it."""
    return (await api.send(f"/v1/tasks/{task}/live-output", output, OutputReceipt)).is_accepted


class Relay:
    """The sender of one attempt's output."""

    def __init__(self, api: ApiClient, task: TaskId, traffic: Traffic | None = None) -> None:
        self._traffic: Final = traffic
        self.transcript = Transcript()
        self._api: Final = api
        self._task: Final = task
        self._sent_bytes: Final = dict.fromkeys(Channel, 0)
        self._changes: Relayed | None = None

    async def send_live(self) -> None:
        """Send new output until cancelled. After a refusal, empty requests find out when to continue."""
        is_accepted = True
        while True:
            await trio.sleep(LIVE_INTERVAL_S if is_accepted else IDLE_INTERVAL_S)
            if not (pieces := self._list_unsent()):
                continue
            output = NewOutput(pieces if is_accepted else ())
            try:
                with self._reserve(sum(len(piece.data) for piece in output.pieces)):
                    is_accepted = await send_live_output(self._api, self._task, output)
            except (ApiError, ApiUnreachable, TaskDeclined):  # the result has all of the output
                is_accepted = False
            if is_accepted:
                for piece in output.pieces:
                    self._sent_bytes[piece.channel] += len(piece.data)

    def _list_unsent(self) -> tuple[Piece, ...]:
        pieces = []
        for channel, data in self.transcript.channels.items():
            start = self._sent_bytes[channel]
            end = start + MAX_PIECE_BYTES
            if end < len(data):  # another call's output may follow this piece
                end = data.rfind(b"\n", start, end) + 1 or end
            if start < len(data):
                pieces.append(Piece(channel, start, bytes(data[start:end])))
        return tuple(pieces)

    async def add_changes(self, archive: Path, tools: Tools, *, has_failed: bool) -> None:
        """Store the archive of the changes to the shared files."""
        max_bytes = MAX_OUTPUT_BLOCKS * LEAF_BYTES if has_failed else MAX_INLINE_BYTES
        data = await trio.to_thread.run_sync(_read_if_small, archive, max_bytes)
        if not has_failed and data is None:
            cuts = await trio.to_thread.run_sync(list_cuts, archive)
            self._changes = Relayed(content=await tools.store_file(archive, cuts=cuts))
        elif not has_failed and data is not None:
            self._changes = Relayed(inline=data)
        elif data is None:
            self._changes = Relayed(problem=f"a call that raises can return at most {format_bytes(max_bytes)}")
        else:
            self._changes = await self._upload(data)

    async def store(self, tools: Tools) -> RelayedOutput | None:
        """Return the output for a manifest, if there is any."""
        data = await self._take_compressed()
        if len(data) > MAX_INLINE_BYTES:
            return RelayedOutput(content=await tools.store(data), changes=self._changes)
        return RelayedOutput(inline=data, changes=self._changes) if data or self._changes else None

    async def add_to_report(self, text: str) -> str:
        """Return a failure's report with the output. A failure has no stored content, so large output is uploaded."""
        report = decode_report(text)
        data = await self._take_compressed()
        if len(data) <= MAX_INLINE_BYTES:
            whole = msgspec.json.encode(replace(report, relayed=RelayedOutput(inline=data, changes=self._changes)))
            if len(whole) <= MAX_REPORT_BYTES:
                return whole.decode()
        return encode_report(
            report.error,
            report.output,
            differences=report.differences,
            undone=report.undone,
            environment=report.environment,
            relayed=RelayedOutput(**asdict(await self._upload(data)), changes=self._changes),
        )

    async def _take_compressed(self) -> bytes:
        if not self.transcript.channels:
            return b""
        data = msgspec.msgpack.encode(self.transcript)
        self.transcript = Transcript()  # an idle child still refers to this relay
        if len(data) <= MAX_INLINE_BYTES:
            return zlib.compress(data)
        return await trio.to_thread.run_sync(zlib.compress, data, zlib.Z_BEST_SPEED)

    async def _upload(self, data: bytes) -> Relayed:
        blocks = [data[start : start + LEAF_BYTES] for start in range(0, len(data), LEAF_BYTES)]
        try:
            with self._reserve(len(data)):
                for block in blocks:
                    await self._upload_block(block)
        except (ApiError, ApiUnreachable, TaskDeclined) as exc:
            return Relayed(problem=clean(f"its worker could not upload it: {exc}"))
        return Relayed(blocks=tuple(map(raw_cid, blocks)))

    def _reserve(self, size_bytes: int) -> contextlib.AbstractContextManager[None]:
        return contextlib.nullcontext() if self._traffic is None else self._traffic.reserve_upload(size_bytes)

    async def _upload_block(self, block: bytes) -> None:
        upload = partial(self._api.post, f"/v1/tasks/{self._task}/output", content_type="application/octet-stream")
        deadline = trio.current_time() + PATIENCE_S
        while trio.current_time() < deadline:
            with contextlib.suppress(ApiUnreachable):
                await upload(block)
                return
            await trio.sleep(RETRY_S)
        await upload(block)


def _read_if_small(path: Path, max_bytes: int) -> bytes | None:
    if not path.is_file() or path.stat().st_size > max_bytes:
        return None
    with path.open("rb") as file:
        return file.read(max_bytes)


class RelayCapture:
    """A ``Capture`` that adds each of a child's channels to the transcript of its current call."""

    def __init__(self) -> None:
        self.relay: Relay | None = None
        self._descriptors: Final[dict[Channel, int]] = {}
        #: The end of what the child printed before it got a call.
        self._startup = b""

    def open(self, own_ends: contextlib.ExitStack, child_ends: contextlib.ExitStack) -> Streams:
        ends = []
        for channel in (Channel.STDOUT, Channel.STDERR, Channel.LOG):
            own, other = map(socket.socket.detach, socket.socketpair()) if channel is Channel.LOG else os.pipe()
            own_ends.callback(os.close, own)
            child_ends.callback(os.close, other)
            os.set_blocking(own, False)
            self._descriptors[channel] = own
            ends.append(other)
        own_ends.callback(self._descriptors.clear)
        own_ends.callback(self._read_all)
        return Streams(*ends)

    async def read_until_readable(self, descriptor: int) -> None:
        async with trio.open_nursery() as nursery:
            for channel in self._descriptors:
                nursery.start_soon(self._follow, channel)
            if self.relay is not None:
                nursery.start_soon(self.relay.send_live)
            await trio.lowlevel.wait_readable(descriptor)
            nursery.cancel_scope.cancel()

    def take(self) -> str:
        self._read_all()
        return self._startup.decode(errors="replace") if self.relay is None else ""

    async def _follow(self, channel: Channel) -> None:
        while channel in self._descriptors:
            await trio.lowlevel.wait_readable(self._descriptors[channel])
            self._read_all()

    def _read_all(self) -> None:
        """Read every channel. A child waits after each log record, so whatever it has printed precedes that."""
        records = self._read(Channel.LOG)
        stdout = self._read(Channel.STDOUT)
        stderr = self._read(Channel.STDERR)
        if self.relay is None:
            self._startup = stderr or self._startup
        elif stdout or stderr or records:
            self.relay.transcript.add(Channel.STDOUT, stdout)
            self.relay.transcript.add(Channel.STDERR, stderr)
            self.relay.transcript.add(Channel.LOG, records)
        if records and self.relay is not None:
            with contextlib.suppress(OSError):  # the child has ended
                os.write(self._descriptors[Channel.LOG], bytes(records.count(b"\n")))

    def _read(self, channel: Channel) -> bytes:
        if channel not in self._descriptors:
            return b""
        try:
            data = os.read(self._descriptors[channel], PIPE_BYTES)
        except (BlockingIOError, ConnectionError):
            return b""
        if not data:
            del self._descriptors[channel]
        return data
