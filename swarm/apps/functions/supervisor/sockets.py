"""The rules for the addresses to which calls connect and send."""

from __future__ import annotations

import ipaddress
import os
import socket
import struct
from collections.abc import Iterator
from typing import Final

from swarm.apps.functions.identities import LOOPBACK, find_listener, identify_listener
from swarm.apps.functions.supervisor.record import Finding, Record
from swarm.apps.functions.supervisor.surroundings import Surroundings, is_machine_service
from swarm.apps.functions.supervisor.tracing import Stop
from swarm.content.environment import Kind

_DNS_PORT: Final = 53
_DNS_HEADER_BYTES: Final = 12
_MAX_ADDRESS_BYTES: Final = 110
_MAX_QUERY_BYTES: Final = 512
#: One of these voids an attempt, so more names would only fill the report.
_MAX_UNREACHED: Final = 5
#: The start of ``struct msghdr``: the address, its size, and the pieces of the data.
_MESSAGE: Final = struct.Struct("PIP")


class Sockets:
    """The connections in a record. Addresses on this machine have the forms that ``find_listener`` takes."""

    def __init__(self, surroundings: Surroundings, record: Record) -> None:
        self._surroundings: Final = surroundings
        self._record: Final = record
        #: The sockets that calls have bound, as ``/proc`` names them, and the addresses that they have chosen.
        self.own: Final[set[str]] = set()
        #: A call may poll an address until its own server has started, so these are not final.
        self._local: Final[dict[str, Finding]] = {}
        #: The sockets for lookups in a closed network, until they have sent a name.
        self._lookups: Final[dict[str, Finding]] = {}
        self._unreached: Final[set[str]] = set()
        record.sources.append(self._iter_findings)

    def note(self, name: str, stop: Stop, *, is_library: bool, is_command: bool) -> None:
        """Add a system call to the record, or raise ``Refused``."""
        link = f"/proc/{stop.thread}/fd/{stop.get_integer(0)}"
        raw = _read_address(name, stop)
        if not raw:
            if self._lookups and self._lookups.pop(os.readlink(link), None) is not None:
                self._note_lookup(_read_query(name, stop))
            return
        address = _decode_address(raw, link, stop.thread)
        if address is None or is_machine_service(address):
            return
        handle = os.readlink(link)
        if name == "bind":
            self.own.add(handle)
            if find_listener(address) is None:
                self.own.add(address)
        elif not address.removesuffix("/udp").endswith(f":{_DNS_PORT}"):
            self._note_destination(address, handle, is_library=is_library, is_command=is_command)
        elif self._surroundings.is_isolated:
            self._lookups[handle] = Finding(Kind.NETWORK, "a name server", self._record.state.call)

    def end_task(self) -> None:
        self._local.clear()
        self._lookups.clear()

    def _note_destination(self, address: str, handle: str, *, is_library: bool, is_command: bool) -> None:
        if address.startswith((LOOPBACK, "/", "@")):
            if not self._note_local(address):
                return
        elif self._surroundings.is_isolated:
            if not (is_library and address.endswith("/udp")):  # that is the usual way to find the own address
                self._add_unreached(address.removesuffix("/udp"))
            return
        # A module usually only opens a connection for its calls. If those cannot move, that is assumed.
        is_doubtful = is_command or self._record.clearance is not None
        if self._surroundings.in_place is not None and is_doubtful and not is_library:
            self._record.protect(f"connect to {address}")
        self._record.add_effect(handle)

    def _note_local(self, address: str) -> bool:
        """Note an address on this machine, and return whether another program listens there."""
        if address in self.own or address.endswith(":0/udp"):  # a lookup tries that to sort its results
            return False
        listener = find_listener(address)
        if f"socket:[{listener}]" in self.own:
            return False
        name = address.removeprefix(self._surroundings.prefix)
        finding = Finding(Kind.LISTENER, f"{identify_listener(listener)} {name}", self._record.state.call)
        if self._surroundings.is_isolated and address.startswith(LOOPBACK) and not address.endswith("/udp"):
            finding = finding._replace(kind=Kind.NETWORK, name=address)  # the sandbox has its own loopback
        self._local.setdefault(address, finding)
        return listener is not None

    def _note_lookup(self, name: str) -> None:
        if name.partition(".")[0] not in ("localhost", socket.gethostname()) and not name.endswith(".arpa"):
            self._add_unreached(name)

    def _add_unreached(self, name: str) -> None:
        if len(self._unreached) < _MAX_UNREACHED:
            self._unreached.add(name)
            self._record.add(Kind.NETWORK, name)

    def _iter_findings(self) -> Iterator[Finding]:
        yield from self._lookups.values()
        yield from (finding for address, finding in self._local.items() if address not in self.own)


def _read_address(name: str, stop: Stop) -> bytes:
    if name in ("sendmsg", "sendmmsg"):
        pointer, size_bytes, _ = _MESSAGE.unpack(stop.read(stop.arguments[1], _MESSAGE.size))
    else:
        position = 4 if name == "sendto" else 1
        pointer = stop.arguments[position]
        size_bytes = max(0, stop.get_integer(position + 1))
    return stop.read(pointer, min(size_bytes, _MAX_ADDRESS_BYTES)) if pointer else b""


def _read_query(name: str, stop: Stop) -> str:
    """Return the name in the DNS query that a system call sends."""
    pointer, size_bytes = stop.arguments[1:3]
    if name != "sendto":
        pieces = _MESSAGE.unpack(stop.read(pointer, _MESSAGE.size))[2]
        pointer, size_bytes = struct.unpack("PN", stop.read(pieces, 16))
    rest = stop.read(pointer, min(size_bytes, _MAX_QUERY_BYTES))[_DNS_HEADER_BYTES:]
    labels = []
    while rest and (length := rest[0]):
        labels.append(os.fsdecode(rest[1 : 1 + length]))
        rest = rest[1 + length :]
    return ".".join(labels)


def _decode_address(raw: bytes, link: str, thread: int) -> str | None:
    family = int.from_bytes(raw[:2], "little")
    if family == socket.AF_UNIX:
        if raw[2:3] in (b"", b"\0"):
            return os.fsdecode(raw[2:].replace(b"\0", b"@")) or None
        return os.path.realpath(os.path.join(f"/proc/{thread}/cwd", os.fsdecode(raw[2:].partition(b"\0")[0])))
    if family not in (socket.AF_INET, socket.AF_INET6):
        return None
    host = ipaddress.ip_address(raw[4:8] if family == socket.AF_INET else raw[8:24])
    host = getattr(host, "ipv4_mapped", None) or host
    port = str(int.from_bytes(raw[2:4]))
    if os.getxattr(link, "system.sockprotoname").startswith(b"UDP"):
        port += "/udp"
    if host.is_loopback or host.is_unspecified:
        return LOOPBACK + port
    return f"[{host}]:{port}" if ":" in str(host) else f"{host}:{port}"
