"""The worker's use of the peer-to-peer network: gossip, discovery and serving results and inputs.

libp2p takes over half a second to import, so it starts in the background and never delays the first poll. No other
worker module loads ``swarm.peer``.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import re
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

import attrs
import msgspec
import structlog
import trio

from swarm.errors import ConfigurationError, MalformedInput
from swarm.model import Cid
from swarm.protocol.identity import Identity
from swarm.system.net.bind import is_loopback_only
from swarm.system.net.interfaces import Scope, get_host_scope
from swarm.system.process.lazy import import_exclusively
from swarm.system.process.logs import quieten_libraries
from swarm.wire import Announcement, PeerSettings, Settings
from swarm.wire.network import INBOUND, MAX_REPORTED_PEERS, Peers
from swarm.worker.metrics import Counters, GossipStats
from swarm.worker.outbox.storage import Storage
from swarm.worker.settings import WorkerSettings

if TYPE_CHECKING:
    from swarm.peer.config import PeerConfig
    from swarm.peer.input_source import InputSource
    from swarm.peer.node import Peer
    from swarm.worker.api.connection import Connection
    from swarm.worker.leasing.state_machine import StateMachine
    from swarm.worker.wake import Wake

log = structlog.get_logger()

KNOWN_PEERS_FILE: Final = "peers.json"
#: A base58 hash of a public key of any type.
PEER_ID: Final = re.compile(r"[1-9A-HJ-NP-Za-km-z]{40,64}")
#: The interval for checking whether the root's addresses have changed.
REDIAL_INTERVAL_S: Final = 2.0
#: A restored root publishes its URL in a discovery round, and this allows for three of them.
ROOT_SEARCH_TIMEOUT_S: Final = 30.0
#: The interval for checking whether the connections have changed.
WATCH_INTERVAL_S: Final = 1.0
#: The most CIDs to buffer during the second or so that the peer takes to start.
MAX_PENDING_CIDS: Final = 256
MAX_ADDRS: Final = 16
LOCAL_SCOPES: Final = (Scope.LOOPBACK, Scope.PRIVATE)
LOOPBACK: Final = ("/ip4/127.0.0.1/tcp/0",)
ALL_INTERFACES: Final = ("/ip4/0.0.0.0/tcp/0", "/ip6/::/tcp/0")


class PeerHandle:
    """A handle to the worker's peer that is usable before the peer has started.

    Attributes:
        peer: None until the peer is running, or if peer-to-peer networking is disabled.
        inputs: the inputs to serve, if any.
    """

    def __init__(self) -> None:
        self.peer: Peer | None = None
        self.inputs: InputSource | None = None
        self._roots: frozenset[str] = frozenset()
        self._leaving = trio.Event()
        self._pending_cids: deque[Cid] = deque(maxlen=MAX_PENDING_CIDS)

    @property
    def peers(self) -> int:
        """The number of connected peers."""
        return len(self.peer.peers()) if self.peer is not None else 0

    def collect_stats(self, counters: Counters) -> GossipStats:
        """Return the gossip counters. This may be called from any thread."""
        missed, refused = (self.peer.gaps, self.peer.refused) if self.peer is not None else (0, 0)
        return GossipStats(grants=counters.grants, announcements=counters.announcements, missed=missed, refused=refused)

    def trust(self, roots: tuple[str, ...]) -> None:
        """Accept gossip from these roots. Every poll response lists them."""
        if self.peer is not None and roots and frozenset(roots) != self._roots:
            self._roots = frozenset(roots)
            self.peer.set_roots(self._roots)

    def provide(self, contents: Iterable[Cid]) -> None:
        """Advertise content in the DHT, as soon as the peer is running."""
        if self.peer is not None:
            self.peer.keep_providing(contents)
        else:
            self._pending_cids.extend(contents)

    def leave(self) -> None:
        """Ask the peer to disconnect and stop."""
        self._leaving.set()

    async def run(
        self,
        config: PeerConfig,
        storage: Storage,
        *,
        root: Callable[[], PeerSettings | None],
        on_announcement: Callable[[Announcement], None],
        opened: Callable[[Peer], None],
        on_peers: Callable[[Peers], None] | None = None,
        root_url: Callable[[], str],
    ) -> None:
        """Run the peer until it is asked to stop, and close its connections.

        Args:
            config: the peer's configuration.
            storage: the blocks to serve.
            root: returns the root's current addresses, which may differ from those in ``config``.
            on_announcement: called with each announcement. It must not block, because a full channel drops some.
            opened: called with the peer once it is listening.
            on_peers: called periodically with the connected peers.
            root_url: returns the root's current URL.

        Raises:
            ConfigurationError: a listen address is unusable.
        """
        from swarm.peer.node import open_peer

        async with open_peer(config) as peer:
            peer.serve_blocks(storage.get, is_public=storage.is_public)
            if self.inputs is not None:
                peer.serve_inputs(self.inputs)
            self._roots = config.roots
            self.peer = peer
            self.provide(self._pending_cids)
            self._pending_cids.clear()
            quieten_libraries()
            log.info("peer_opened", peer_id=peer.id, addrs=peer.addrs)
            opened(peer)
            gc.freeze()  # scanning libp2p's permanent objects would add 75 ms to each collection
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_listen, peer, on_announcement)
                nursery.start_soon(_follow_root, peer, root, root_url)
                if on_peers is not None:
                    nursery.start_soon(_watch_peers, peer, on_peers)
                await self._leaving.wait()
                nursery.cancel_scope.cancel()
            self.peer = None


async def run_peer(
    handle: PeerHandle,
    settings: WorkerSettings,
    identity: Identity,
    connection: Connection,
    machine: StateMachine,
    *,
    storage: Storage,
    counters: Counters,
    wake: Wake,
    clock: Callable[[], float],
) -> None:
    """Join the swarm's peer-to-peer network, if any, and pass its announcements to the state machine."""

    def on_announcement(announcement: Announcement) -> None:
        counters.announcements += 1
        connection.on_announcement(announcement)
        machine.timer.announced(announcement, clock())
        wake.notify()

    def on_peers(peers: Peers) -> None:
        transports = handle.peer.describe_transports() if handle.peer is not None else {}
        machine.network.peers = peers
        machine.network.transports = {peer: transport for peer, transport in transports.items() if peer in peers}

    config = await peer_config(settings, identity, connection.member.settings, root_url=connection.member.url)
    if config is not None:
        await handle.run(
            attrs.evolve(config, open_tunnel=connection.open_tunnel),
            storage,
            root=lambda: connection.member.settings.peer,
            on_announcement=on_announcement,
            opened=functools.partial(report_addresses, machine, wake),
            on_peers=on_peers,
            root_url=lambda: connection.member.url,
        )


def report_addresses(machine: StateMachine, wake: Wake, peer: Peer) -> None:
    machine.handshake.hello = msgspec.structs.replace(machine.handshake.hello, addrs=peer.addrs[:MAX_ADDRS])
    machine.reconnected()
    wake.notify()


async def _listen(peer: Peer, on_announcement: Callable[[Announcement], None]) -> None:
    async for announcement in peer.announcements:
        on_announcement(announcement)


async def _watch_peers(peer: Peer, on_peers: Callable[[Peers], None]) -> None:
    while True:
        await trio.sleep(WATCH_INTERVAL_S)
        on_peers(select_peers(peer.describe_peers()))


def select_peers(peers: Mapping[str, tuple[str, ...]]) -> Peers:
    """Select the peers that fit in a poll. Inbound ones come last, because they report the connection themselves."""
    valid = [(peer, found_by) for peer, found_by in peers.items() if PEER_ID.fullmatch(peer)]
    return dict(sorted(valid, key=lambda entry: entry[1][0] == INBOUND)[:MAX_REPORTED_PEERS])


async def _follow_root(peer: Peer, root: Callable[[], PeerSettings | None], root_url: Callable[[], str]) -> None:
    """Give the peer the root's addresses whenever they change."""
    previous = None
    while True:
        settings = root()
        if settings is not None and (current := (settings.id, select_root_addresses(settings, root_url()))) != previous:
            previous = current
            with contextlib.suppress(MalformedInput):
                peer.set_root_addresses(*current)
        await trio.sleep(REDIAL_INTERVAL_S)


def select_root_addresses(root: PeerSettings, root_url: str) -> tuple[str, ...]:
    """Return the root's multiaddrs, without private ones if they are probably in another network."""
    addresses = addresses_of(root)
    if _get_scope(root_url) in LOCAL_SCOPES:
        return addresses
    return tuple(address for address in addresses if get_host_scope(address.split("/")[2]) not in LOCAL_SCOPES)


def _get_scope(url: str) -> Scope | None:
    return get_host_scope(urlsplit(url).hostname or "")


def addresses_of(root: PeerSettings) -> tuple[str, ...]:
    """Return the root's multiaddrs, each including its peer ID."""
    return tuple(addr if "/p2p/" in addr else f"{addr}/p2p/{root.id}" for addr in root.addrs)


async def peer_config(
    settings: WorkerSettings, identity: Identity, swarm: Settings, *, root_url: str
) -> PeerConfig | None:
    """Build the peer's configuration. Return None if the root has no peer, or requires a missing pre-shared key."""
    if swarm.peer is None:
        return None
    if swarm.peer.closed and settings.psk is None:
        todo = "ask the operator for the network's pre-shared key, and pass its file with --psk"
        log.warning("closed_network", todo=todo, until_then="HTTPS")
        return None
    # The import takes half a second, so it runs in a thread while polling continues.
    node: Any = await trio.to_thread.run_sync(import_exclusively, "swarm.peer.node")
    addresses = settings.listen or listen_by_default(root_url)
    config: PeerConfig = node.PeerConfig(
        seed=identity.peer_seed,
        topic=swarm.peer.topic,
        rendezvous_tag=swarm.swarm.rendezvous_tag,
        listen=addresses,
        roots=frozenset(swarm.swarm.roots) | {swarm.peer.id},
        bootstrap=select_root_addresses(swarm.peer, root_url),
        dht=settings.dht,
        dht_interval_s=swarm.swarm.dht.interval_s,
        mdns=settings.mdns and not is_loopback_only(addresses),
        psk=_read_psk(settings.psk),
        known_peers=identity.directory / KNOWN_PEERS_FILE,
        serve_to="any" if "any" in settings.serve_to else frozenset(settings.serve_to) | frozenset(swarm.swarm.stores),
        is_root_remote=_get_scope(root_url) is Scope.PUBLIC,
    )
    if settings.roots_only:  # other peers can learn only the addresses on which this one listens
        return attrs.evolve(config, listen=LOOPBACK, dht=False, mdns=False, known_peers=None)
    return config


async def find_root_urls(
    settings: WorkerSettings, identity: Identity, key_id: str, *, root_url: str
) -> tuple[str, ...]:
    """Look up a moved root in the DHT, through recently seen peers.

    Args:
        settings: the worker's settings.
        identity: the identity whose data directory lists the known peers.
        key_id: the ID of the swarm's key.
        root_url: the root's previous URL.

    Returns:
        The URLs that the root last published, or an empty tuple if none were found.
    """
    known = identity.directory / KNOWN_PEERS_FILE
    if not settings.p2p or not settings.dht or settings.roots_only or not known.exists():
        return ()
    log.info("root_looked_up", key_id=key_id)
    search: Any = await trio.to_thread.run_sync(import_exclusively, "swarm.peer.root_search")
    quieten_libraries()
    record = await search.search_root(
        key_id,
        seed=identity.peer_seed,
        listen=settings.listen or listen_by_default(root_url),
        known_peers=known,
        psk=_read_psk(settings.psk),
        timeout_s=ROOT_SEARCH_TIMEOUT_S,
        dead_url=root_url,
    )
    return record.urls if record is not None else ()


def check_peer_options(settings: WorkerSettings) -> None:
    """Validate the peer options before the worker contacts a root. libp2p is imported only if needed.

    Raises:
        ConfigurationError: ``--psk``, ``--listen`` or ``--serve-to`` is invalid.
    """
    if not settings.p2p:
        return
    _read_psk(settings.psk)
    if settings.listen and settings.roots_only:
        raise ConfigurationError("--listen has no effect with --roots-only", hint="omit one of them")
    if settings.listen:
        from swarm.peer.addresses import expand_listen

        expand_listen(settings.listen)
    for peer in settings.serve_to:
        if peer != "any" and not PEER_ID.fullmatch(peer):
            raise ConfigurationError(
                f"--serve-to: {peer:.80} is not a peer ID", hint="use an ID such as 12D3KooW…, or 'any' for all peers"
            )


def listen_by_default(root_url: str) -> tuple[str, ...]:
    """Return the default listen addresses: loopback if the root is on loopback, otherwise all interfaces."""
    return LOOPBACK if _get_scope(root_url) is Scope.LOOPBACK else ALL_INTERFACES


def _read_psk(path: Path | None) -> bytes | None:
    if path is None:
        return None
    from swarm.peer.psk import read_swarm_key

    return read_swarm_key(path)
