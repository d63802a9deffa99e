"""The peer of a worker that ``swarm python --on`` has started.

Its root has no peer, and it starts without libp2p. Once an input is large enough, its agent installs that, and lists
the other hosts' addresses in a file. The peer only exchanges inputs.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec
import trio

from swarm.errors import SwarmError
from swarm.protocol.identity import Identity
from swarm.system.process.lazy import import_exclusively
from swarm.worker.outbox.storage import Storage
from swarm.worker.p2p import ALL_INTERFACES, PeerHandle

if TYPE_CHECKING:
    from swarm.peer.node import Peer

_CHECK_INTERVAL_S: Final = 0.3
_TOPIC: Final = "task-swarm/hosts"


class Introductions(msgspec.Struct, frozen=True):
    """What a worker needs to reach the others.

    Attributes:
        key: The key of their private network, in hexadecimal.
        packages: The directory with libp2p.
        addresses: The multiaddrs that this worker should dial.
    """

    key: str
    packages: str
    addresses: tuple[str, ...]


async def run_introduced_peer(
    handle: PeerHandle, agent: Path, identity: Identity, storage: Storage, opened: Callable[[Peer], None]
) -> None:
    """Wait for the file in an agent's directory, and run a peer. Until then, all inputs come from the root."""
    try:
        await _run_peer(handle, agent / "introductions.json", identity, storage, opened)
    except* (ImportError, SwarmError) as errors:
        # The agent passes it on, so that the other hosts do not wait for this one.
        await trio.Path(agent / "no-peer.new").write_text(str(errors.exceptions[0]))
        await trio.Path(agent / "no-peer.new").rename(agent / "no-peer")


async def _run_peer(
    handle: PeerHandle, path: Path, identity: Identity, storage: Storage, opened: Callable[[Peer], None]
) -> None:
    while (introductions := _read(path)) is None:  # noqa: ASYNC110 -- another process writes it
        await trio.sleep(_CHECK_INTERVAL_S)
    sys.path.append(introductions.packages)
    node: Any = await trio.to_thread.run_sync(import_exclusively, "swarm.peer.node")
    key = bytes.fromhex(introductions.key)
    config = node.PeerConfig(
        seed=identity.peer_seed, topic=_TOPIC, rendezvous_tag=_TOPIC, listen=ALL_INTERFACES, dht=False, psk=key
    )
    async with trio.open_nursery() as nursery:

        def start_dialling(peer: Peer) -> None:
            opened(peer)
            nursery.start_soon(_dial_introduced, peer, path)

        await handle.run(
            config,
            storage,
            root=lambda: None,
            root_url=lambda: "http://localhost",
            on_announcement=lambda _: None,
            opened=start_dialling,
        )
        nursery.cancel_scope.cancel()


async def _dial_introduced(peer: Peer, path: Path) -> None:
    async def dial(address: str) -> None:
        with contextlib.suppress(SwarmError):  # it has come from another host
            await peer.dial(address, vouched=True)

    dialled: set[str] = set()
    async with trio.open_nursery() as nursery:
        while introductions := _read(path):
            for address in set(introductions.addresses) - dialled:
                dialled.add(address)
                nursery.start_soon(dial, address)
            await trio.sleep(_CHECK_INTERVAL_S)


def _read(path: Path) -> Introductions | None:
    try:
        return msgspec.json.decode(path.read_bytes(), type=Introductions)
    except FileNotFoundError:
        return None
