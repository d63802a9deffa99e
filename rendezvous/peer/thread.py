"""The thread that runs the trio peer, and the only bridge between trio and asyncio.

Calls cross only through ``TrioToken.run_sync_soon`` and ``loop.call_soon_threadsafe``. Gossip is best effort, so
messages that cannot be sent are dropped. If the peer crashes, the error is logged and the API keeps running.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import threading
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar

import attrs
import structlog
import trio

from swarm.errors import ClosedError, ConfigurationError
from swarm.model import Cid
from swarm.peer.config import PeerConfig
from swarm.system.process.logs import quieten_libraries

if TYPE_CHECKING:
    from swarm.peer.node import Peer

log = structlog.get_logger()

_T = TypeVar("_T")

#: Capacity of the outgoing message queue, which is ample at 20 messages per second.
OUTBOX_SIZE: Final = 256
#: Interval for checking the peer's addresses.
WATCH_INTERVAL_S: Final = 2.0
#: Importing libp2p takes 0.7 s, or several seconds on a busy machine.
START_TIMEOUT_S: Final = 60.0
STOP_TIMEOUT_S: Final = 5.0
#: Time limit for finding lost blocks. API clients that are waiting for them give up after 30 s.
FIND_TIMEOUT_S: Final = 15.0
_CONNECT_TIMEOUT_S: Final = 30.0


class PeerThread:
    """An asyncio handle for the peer. Call ``start()``, await ``ready()``, and finally await ``stop()``.

    Args:
        config: The peer's configuration.
        psk: The pre-shared key file of a private network.

    Attributes:
        addrs: The peer's current multiaddrs, or empty if it is not running.
        is_closed: Whether only peers with the pre-shared key can connect.
        successor: The URLs and term of the root that has replaced this one, if any.
        is_member: Checks, in the asyncio thread, whether a peer ID may use the relay.
    """

    def __init__(self, config: PeerConfig, *, psk: Path | None) -> None:
        self.addrs: tuple[str, ...] = ()
        self.successor: tuple[tuple[str, ...], int] | None = None
        self.is_member: Callable[[str], bool] = lambda _: False
        self._config = attrs.evolve(config, relay_for=self._ask_is_member)
        #: The epoch of the root's announcements.
        self.epoch = config.sequence_start or 0
        self._psk = psk
        self.is_closed = psk is not None
        self._loop = asyncio.get_running_loop()
        self._started: asyncio.Future[None] = self._loop.create_future()
        self._stopped = asyncio.Event()
        self._thread = threading.Thread(target=self._run, name="peer", daemon=True)
        self._token: trio.lowlevel.TrioToken | None = None
        self._scope: trio.CancelScope | None = None
        self._outbox: trio.MemorySendChannel[bytes] | None = None
        self._peer: Peer | None = None
        self._nursery: trio.Nursery | None = None
        self._stopping = False

    def start(self) -> None:
        """Start the thread, which imports libp2p."""
        self._thread.start()

    async def ready(self) -> None:
        """Wait until the peer is listening.

        Raises:
            ConfigurationError: The peer cannot listen on its address, or did not start in time.
        """
        try:
            async with asyncio.timeout(START_TIMEOUT_S):
                await asyncio.shield(self._started)
        except TimeoutError:
            raise ConfigurationError(
                f"the peer did not start within {START_TIMEOUT_S:.0f} s", hint="pass --p2p off to run without it"
            ) from None

    async def wait_started(self) -> None:
        """Wait until the peer is listening or has failed to start, which only ``ready`` reports."""
        await asyncio.wait([self._started])

    def publish(self, message: bytes) -> None:
        """Queue a gossip message. It is dropped if the queue is full or the peer is not running."""
        self._in_trio(lambda: self._send(message))

    def trust(self, roots: frozenset[str]) -> None:
        """Set the roots whose gossip is accepted."""
        self._in_trio(lambda: self._peer.set_roots(roots) if self._peer is not None else None)

    def publish_root_record(self, urls: tuple[str, ...], *, seed: bytes, term: int) -> None:
        """Keep the roots' URLs published in the DHT, signed with the swarm key."""

        def advertise() -> None:
            from swarm.peer.root_record import RootRecord

            if self._peer is not None:
                self._peer.publish_root_record(RootRecord(urls, seed, term))

        self._in_trio(advertise)

    def accept_tunnel(self, sock: socket.socket, client_ip: str) -> None:
        """Serve an inbound libp2p connection on a socket. The socket is closed if the peer is not running."""
        self._start_task(lambda peer: peer.serve_tunnel(sock, client_ip), otherwise=sock.close)

    async def find_blocks(self, cids: Collection[Cid]) -> Mapping[Cid, bytes]:
        """Fetch blocks from connected peers and DHT providers, and return those that were found."""
        blocks = await self._call(
            lambda peer: peer.find_blocks(cids, timeout_s=FIND_TIMEOUT_S),
            timeout_s=FIND_TIMEOUT_S + 1.0,
            on_error=lambda exc: log.warning("search_failed", blocks=len(cids), error=repr(exc)),
        )
        return blocks or {}

    async def connect(self, peer_id: str, addresses: Sequence[str]) -> bool:
        """Connect to a trusted peer if necessary. Return True if it is now connected."""
        is_connected = await self._call(
            lambda peer: peer.connect(peer_id, addresses),
            timeout_s=_CONNECT_TIMEOUT_S,
            on_error=lambda exc: log.debug("peer_not_dialled", peer=peer_id, reason=repr(exc)),
        )
        return bool(is_connected)

    async def _call(
        self, task: Callable[[Peer], Awaitable[_T]], *, timeout_s: float, on_error: Callable[[Exception], None]
    ) -> _T | None:
        """Run a task in the thread. Return None if it fails or times out, or if the peer is not running."""
        results: asyncio.Queue[_T | None] = asyncio.Queue()

        def resolve(result: _T | None) -> None:
            self._in_asyncio(lambda: results.put_nowait(result))

        async def run(peer: Peer) -> None:
            result = None
            try:
                with trio.move_on_after(timeout_s):
                    result = await task(peer)
            except Exception as exc:  # noqa: BLE001 -- supervision boundary: a failed task must not stop the peer
                on_error(exc)
            finally:
                resolve(result)

        self._start_task(run, otherwise=lambda: resolve(None))
        with contextlib.suppress(TimeoutError):  # the thread exited during the task
            async with asyncio.timeout(timeout_s):
                return await results.get()
        return None

    async def stop(self) -> None:
        """Cancel the peer, wait for it to disconnect and join the thread."""
        self._stopping = True
        self._in_trio(lambda: self._scope.cancel() if self._scope is not None else None)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(STOP_TIMEOUT_S):
                await self._stopped.wait()
        if self._started.done() and not self._started.cancelled():
            self._started.exception()  # mark it as retrieved; ready() reports start-up errors
        if self._stopped.is_set():
            self._thread.join()

    # ── in the thread ─────────────────────────────────────────────────────────────────────────────────────────────

    def _send(self, message: bytes) -> None:
        if self._outbox is not None:
            with contextlib.suppress(trio.WouldBlock, trio.BrokenResourceError, trio.ClosedResourceError):
                self._outbox.send_nowait(message)

    async def _ask_is_member(self, peer_id: str) -> bool:
        send, answers = trio.open_memory_channel[bool](1)

        def ask() -> None:
            answer = self.is_member(peer_id)
            self._in_trio(lambda: send.send_nowait(answer))

        self._in_asyncio(ask)
        return await answers.receive()

    def _start_task(self, task: Callable[[Peer], Awaitable[None]], *, otherwise: Callable[[], None]) -> None:
        """Start a task in the thread. If the peer is not running, call ``otherwise``, in either thread."""

        def start() -> None:
            if self._nursery is None or self._peer is None:
                otherwise()
            else:
                self._nursery.start_soon(task, self._peer)

        if not self._in_trio(start):
            otherwise()

    def _in_trio(self, call: Callable[[], None]) -> bool:
        """Schedule a call in the thread. Return False if the thread is not running."""
        token = self._token
        if token is None:
            return False
        try:
            token.run_sync_soon(call)
        except trio.RunFinishedError:
            return False
        return True

    def _in_asyncio(self, call: Callable[[], None]) -> None:
        with contextlib.suppress(RuntimeError):  # the loop is already closed
            self._loop.call_soon_threadsafe(call)

    def _run(self) -> None:
        error: BaseException | None = None
        try:
            trio.run(self._main)
        except BaseException as exc:  # noqa: BLE001 -- supervision boundary: raised by ready() or logged
            error = exc
        self._in_asyncio(lambda: self._on_exit(error))

    def _on_exit(self, error: BaseException | None) -> None:
        self._token = None
        if not self._started.done():  # ready() raises it
            self._started.set_exception(error or ClosedError("the peer was stopped during start-up"))
        elif error is not None:
            log.error("peer_stopped", error=str(error), exc_info=error)
        self.addrs = ()
        self._stopped.set()

    async def _main(self) -> None:
        from swarm.peer.node import open_peer
        from swarm.peer.psk import read_swarm_key

        quieten_libraries()
        config = self._config if self._psk is None else attrs.evolve(self._config, psk=read_swarm_key(self._psk))
        self._outbox, messages = trio.open_memory_channel[bytes](OUTBOX_SIZE)
        self._scope = trio.CancelScope()
        self._token = trio.lowlevel.current_trio_token()
        if self._stopping:  # stop() was called during the import
            return
        with self._scope:
            async with open_peer(config) as peer:
                self._peer = peer
                try:
                    async with trio.open_nursery() as self._nursery:
                        self._nursery.start_soon(self._watch, peer)
                        async for message in messages:
                            with contextlib.suppress(ClosedError):  # the peer is restarting its node
                                await peer.publish(message)
                finally:
                    self._nursery = None

    async def _watch(self, peer: Peer) -> None:
        """Report address changes and any successor root to the asyncio side."""
        reported: tuple[str, ...] | None = None
        while True:
            addrs = peer.addrs
            if addrs and addrs != reported:
                reported = addrs
                self._in_asyncio(lambda addrs=addrs: self._set_addrs(addrs))  # type: ignore[misc]
            if (record := peer.successor) is not None:
                self.successor = record.urls, record.term
            await trio.sleep(WATCH_INTERVAL_S)

    def _set_addrs(self, addrs: tuple[str, ...]) -> None:
        self.addrs = addrs
        if not self._started.done():
            self._started.set_result(None)
