"""Local peer discovery over mDNS, compatible with go-libp2p (``_p2p._udp.local`` with ``dnsaddr=`` TXT strings).

A network may host several swarms and unrelated nodes. Records therefore include ``swarm=`` with a hash that does not
reveal the rendezvous tag, and only matching peers are reported. This is not authentication, because anyone can copy the
hash. Kubo does not publish it, but still discovers and dials these peers.

py-libp2p's mDNS module blocks the event loop for 1.7 s, keeps only one address per peer, and publishes additional ones
where go-libp2p does not read them. This module runs python-zeroconf in threads, and passes results to trio through a
bounded channel.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
from collections.abc import Callable, Iterator, Sequence
from typing import Final, TypeVar

import structlog
import trio
from libp2p.host.basic_host import BasicHost
from zeroconf import EventLoopBlocked, ServiceBrowser, ServiceInfo, ServiceStateChange, Zeroconf

from swarm.errors import MalformedInput
from swarm.peer.addresses import MAX_ADDRESS_CHARS, parse_address
from swarm.peer.advertised import service_of
from swarm.peer.config import Advertised, PeerConfig
from swarm.peer.dialer import Dialer

log = structlog.get_logger(__name__)

T = TypeVar("T")

SERVICE: Final = "_p2p._udp.local."
ATTRIBUTE: Final = b"dnsaddr="
SCOPE: Final = b"swarm="
#: Long enough to rule out accidental collisions.
SCOPE_DIGEST_BYTES: Final = 16
#: A TXT string has a one-byte length (RFC 6763 §6.1).
MAX_TXT_STRING_BYTES: Final = 255
MAX_ADDRESSES: Final = 16
#: The most names queued for resolution. Anyone can announce names, so the excess is dropped.
MAX_WAITING: Final = 64
RESOLVE_TIMEOUT_S: Final = 1.0
MAX_CONCURRENT_RESOLVES: Final = 4
#: Closing sends goodbye packets, which usually takes 0.25 s.
CLOSE_TIMEOUT_S: Final = 3.0
#: The most mDNS peers queued for dialling.
MAX_QUEUED_MDNS_PEERS: Final = 16
MAX_CONCURRENT_MDNS_DIALS: Final = 4


def scope_of(rendezvous_tag: str) -> str:
    """Return the domain-separated hash of a tag, which identifies the swarm's records."""
    return hashlib.blake2s(rendezvous_tag.encode(), digest_size=SCOPE_DIGEST_BYTES, person=b"mdns").hexdigest()


def encode_txt(addresses: Sequence[str], *, scope: str) -> bytes:
    """Encode the scope and one ``dnsaddr=`` string per address. Addresses that are too long are omitted."""
    strings = [SCOPE + scope.encode(), *(ATTRIBUTE + address.encode() for address in addresses[:MAX_ADDRESSES])]
    return b"".join(bytes([len(string)]) + string for string in strings if len(string) <= MAX_TXT_STRING_BYTES)


def parse_txt(record: bytes, *, scope: str) -> tuple[str, ...]:
    """Return a TXT record's addresses that include a peer ID. A malformed record or another scope yields none."""
    strings = tuple(_strings(record))
    if SCOPE + scope.encode() not in strings:
        return ()
    addresses: list[str] = []
    for string in strings:
        if not string.startswith(ATTRIBUTE) or len(string) > MAX_ADDRESS_CHARS:
            continue
        try:
            address = string[len(ATTRIBUTE) :].decode("ascii")
            if parse_address(address).peer_id is not None:
                addresses.append(address)
        except (UnicodeDecodeError, MalformedInput):
            continue
        if len(addresses) == MAX_ADDRESSES:
            break
    return tuple(addresses)


def _strings(record: bytes) -> Iterator[bytes]:
    while record:
        length = record[0]
        yield record[1 : 1 + length]
        record = record[1 + length :]


async def discover_by_mdns(host: BasicHost, dialer: Dialer, config: PeerConfig, addresses: Sequence[str]) -> None:
    """Announce these addresses on the local network, and dial the swarm's peers there, until cancelled."""
    send, found = trio.open_memory_channel[tuple[str, ...]](MAX_QUEUED_MDNS_PEERS)

    async def dial() -> None:
        async for peer in found:
            await dialer.dial_mdns_peer(host, peer)

    async with trio.open_nursery() as nursery:
        for _ in range(MAX_CONCURRENT_MDNS_DIALS):
            nursery.start_soon(dial)
        try:
            scope = scope_of(config.rendezvous_tag)
            await run_mdns(str(host.get_id()), addresses, send, scope=scope, advertisement=config.advertisement)
        except OSError as exc:  # without multicast, the DHT and the roots still work
            log.warning("mdns_unavailable", reason=str(exc))


async def run_mdns(
    peer_id: str,
    addresses: Sequence[str],
    found: trio.MemorySendChannel[tuple[str, ...]],
    *,
    scope: str,
    advertisement: Advertised | None = None,
) -> None:
    """Announce this peer and report the swarm's other peers until cancelled.

    Sockets and threads are closed within ``CLOSE_TIMEOUT_S``.

    Args:
        peer_id: the local peer ID, used as the service name and excluded from the results.
        addresses: the local addresses, including ``/p2p/ID``. Loopback is announced only if there are no others.
        found: receives the addresses of each peer that appears or changes. It is closed on exit.
        scope: the swarm's ``scope_of`` value. Peers that do not announce it are ignored.
        advertisement: the root's advertisement, for workers that are looking for a swarm to join.
    """
    token = trio.lowlevel.current_trio_token()
    send_name, names = trio.open_memory_channel[str](MAX_WAITING)

    def on_change(zeroconf: Zeroconf, service_type: str, name: str, state_change: ServiceStateChange) -> None:
        """Queue a name for resolution. Called from a zeroconf thread."""
        if state_change is ServiceStateChange.Removed or name.startswith(peer_id):
            return
        with contextlib.suppress(trio.RunFinishedError):
            token.run_sync_soon(_enqueue_name, send_name, name)

    usable = [address for address in addresses if not _is_loopback(address)] or list(addresses)
    interfaces = sorted({str(ip) for address in usable if (ip := parse_address(address).ip) is not None})
    async with found:
        zeroconf = await trio.to_thread.run_sync(functools.partial(Zeroconf, interfaces=interfaces))
        try:
            # Start the browser first, so that existing peers respond during registration.
            await trio.to_thread.run_sync(functools.partial(ServiceBrowser, zeroconf, SERVICE, handlers=[on_change]))
            async with trio.open_nursery() as nursery:
                for _ in range(MAX_CONCURRENT_RESOLVES):
                    nursery.start_soon(_resolve, zeroconf, names.clone(), found, peer_id, scope)
                await _in_thread(_register, zeroconf, peer_id, usable, scope, advertisement)
                log.info("mdns_announced", addresses=usable)
        finally:
            with trio.CancelScope(shield=True), trio.move_on_after(CLOSE_TIMEOUT_S):
                await _in_thread(zeroconf.close)


async def _in_thread(call: Callable[..., T], *args: object) -> T:
    """Run a blocking call in a thread. If cancelled, the thread continues until zeroconf is closed."""
    return await trio.to_thread.run_sync(call, *args, abandon_on_cancel=True)  # type: ignore[call-arg]  # outdated stubs


def _enqueue_name(send: trio.MemorySendChannel[str], name: str) -> None:
    try:
        send.send_nowait(name)
    except (trio.WouldBlock, trio.BrokenResourceError, trio.ClosedResourceError):
        log.debug("mdns_name_dropped", name=name)


def _is_loopback(address: str) -> bool:
    ip = parse_address(address).ip
    return ip is not None and ip.is_loopback


def _register(
    zeroconf: Zeroconf, peer_id: str, addresses: Sequence[str], scope: str, advertisement: Advertised | None
) -> None:
    parsed = [parse_address(address) for address in addresses]
    ips = [str(address.ip) for address in parsed if address.ip is not None]
    service = ServiceInfo(
        SERVICE,
        f"{peer_id}.{SERVICE}",
        parsed_addresses=ips,
        port=parsed[0].port,
        properties=encode_txt(addresses, scope=scope),
        server=f"{peer_id}.local.",
    )
    for info in (service,) if advertisement is None else (service, service_of(advertisement, peer_id, ips)):
        try:
            # Peer IDs are unique, so skip the 1.7 s probe for name conflicts.
            zeroconf.register_service(info, cooperating_responders=True)
        except EventLoopBlocked:  # the service is registered, but a busy machine confirmed it late
            log.debug("mdns_register_slow")


async def _resolve(
    zeroconf: Zeroconf,
    names: trio.MemoryReceiveChannel[str],
    found: trio.MemorySendChannel[tuple[str, ...]],
    own_id: str,
    scope: str,
) -> None:
    async with names:
        async for name in names:
            info = await _in_thread(zeroconf.get_service_info, SERVICE, name, int(RESOLVE_TIMEOUT_S * 1000))
            if info is None:
                continue
            addresses = parse_txt(info.text or b"", scope=scope)
            others = tuple(address for address in addresses if parse_address(address).peer_id != own_id)
            if others:
                await found.send(others)
