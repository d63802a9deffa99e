"""The worker's part in fetching an added host's files. It passes on questions, and keeps content among its inputs."""

from __future__ import annotations

import contextlib
import functools
import os
import socket
import struct
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec
import trio

from swarm.content import offered_files
from swarm.content.layout import MOUNT_POINT, SOCKET_FILE
from swarm.content.offered_files import LINKED_FILE, ROUTE, Answer, Node, Query
from swarm.errors import ApiError, SwarmError
from swarm.executors.base import TaskDeferred, TaskFailed
from swarm.ipfs.file_archive import Stored, build_entry, write_file
from swarm.model import Cid, TaskId
from swarm.protocol.inputs import Permit
from swarm.wire import decode
from swarm.worker.api.client import ApiClient
from swarm.worker.inputs.blocks import BlockFile
from swarm.worker.inputs.cache import InputCache
from swarm.worker.inputs.download import Download
from swarm.worker.inputs.root import RootSource
from swarm.worker.inputs.service import MAX_REQUESTS

if TYPE_CHECKING:
    from swarm.peer.node import Peer

#: The hub reads a whole file before it answers. If the link is lost, the agent ends the worker much sooner.
_TIMEOUT_S: Final = 3600.0
_SUCCESS: Final = msgspec.msgpack.encode(Answer())
_REQUESTS: Final = msgspec.msgpack.Decoder(Query | offered_files.Download)


class Fetcher:
    """The server for all of a worker's processes. It is also the ``InputApi`` of the files' blocks."""

    def __init__(
        self,
        api: ApiClient,
        cache: InputCache,
        get_peers: Callable[[], Peer | None],
        start_soon: Callable[..., None],
    ) -> None:
        self._api: Final = api
        self._cache: Final = cache
        self._get_peers: Final = get_peers
        self._start_soon: Final = start_soon
        self._first_readers: Final[dict[Cid, Path]] = {}
        self._linking: Final = trio.Lock()
        self._queries: Final = trio.Semaphore(MAX_REQUESTS)
        self._downloads: Final = trio.Semaphore(MAX_REQUESTS)

    def listen(self, directory: Path) -> trio.CancelScope:
        """Serve a process's socket until the returned scope is cancelled."""
        listener = socket.socket(socket.AF_UNIX)
        handle = os.open(directory, os.O_PATH)  # its path may be too long for a socket
        try:
            listener.bind(f"/proc/self/fd/{handle}/{SOCKET_FILE}")
        finally:
            os.close(handle)
        listener.listen()
        scope = trio.CancelScope()
        self._start_soon(self._serve, trio.SocketListener(trio.socket.from_stdlib_socket(listener)), directory, scope)
        return scope

    async def fetch_input_permit(self, _task: TaskId, cid: Cid, /) -> Permit:
        return decode(await self._api.call("GET", f"{ROUTE}/{cid}"), Permit)

    async def fetch_input_block(self, _task: TaskId, cid: Cid, block: Cid, /) -> bytes:
        try:
            return await self._api.call("GET", f"{ROUTE}/{cid}/{block}", timeout_s=_TIMEOUT_S)
        except ApiError as exc:
            raise SwarmError("it changed while it was being sent") from exc

    async def _serve(self, listener: trio.SocketListener, directory: Path, scope: trio.CancelScope) -> None:
        with scope, listener.socket:
            await trio.serve_listeners(functools.partial(self._respond, directory), [listener])

    async def _respond(self, directory: Path, stream: trio.SocketStream) -> None:
        with contextlib.suppress(trio.BrokenResourceError):  # the process has ended
            try:
                await self._answer(b"".join([piece async for piece in stream]), directory, stream)
            except (OSError, SwarmError, TaskDeferred, TaskFailed, msgspec.DecodeError) as exc:
                await stream.send_all(msgspec.msgpack.encode(Answer(error=str(getattr(exc, "detail", None) or exc))))

    async def _answer(self, data: bytes, directory: Path, stream: trio.SocketStream) -> None:
        request = _REQUESTS.decode(data)
        if isinstance(request, Query):
            async with self._queries:
                answer = await self._api.call("POST", ROUTE, body=data, timeout_s=_TIMEOUT_S)
            await stream.send_all(answer)
            return
        if request.node.content is None:
            raise SwarmError("the request names no content")
        source = RootSource(self, "", request.node.content, self._downloads)
        async with self._cache.open(source, "file", self._download) as path:
            # The first reader gets a copy of its own, because it is often the only one, and gzip refuses links.
            if request.may_link and self._first_readers.setdefault(source.ref.cid, directory) != directory:
                async with self._linking:
                    await trio.to_thread.run_sync(_link_copy, path, request.node, directory)
                await stream.send_all(_SUCCESS)
                return
            file = path.open("rb")
        with file:
            rights = (socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack("i", file.fileno()))
            await stream.socket.sendmsg([_SUCCESS], [rights])

    async def _download(self, file: BlockFile, source: RootSource) -> None:
        await Download(file, source, self._get_peers, None, lambda _: None).run()


def _link_copy(source: Path, node: Node, directory: Path) -> None:
    """Link a copy with the caller's mode and time into a process's root, and delete those that no process has."""
    name = f"{source.parents[1].name}-{node.inode}-{node.changed_ns}"
    copy = directory.parent / "linked" / name
    copy.parent.mkdir(exist_ok=True)
    for other in copy.parent.iterdir():
        if other.stat().st_nlink == 1:  # this includes one that was left incomplete
            other.unlink()
    if not copy.exists():
        write_file(Stored(build_entry(name, node.mode, node.size_bytes, node.modified_ns), str(source)), str(copy))
    os.link(copy, f"{directory / MOUNT_POINT}{LINKED_FILE}")
