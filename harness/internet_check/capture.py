"""A packet capture of the TCP streams that cross the test internet."""

from __future__ import annotations

import socket
import struct
from collections import defaultdict

from harness.network.internet import Internet

_ETH_P_ALL = 0x0003
_ETH_P_IP = 0x0800
_SO_RCVBUFFORCE = 33
_SOL_PACKET = 263
_PACKET_STATISTICS = 6
#: The kernel holds the whole capture until it is read.
_BUFFER_BYTES = 256 * 1024**2
_MAX_PACKET_BYTES = 1024**2


class Capture:
    """A recording of all IPv4 packets between public addresses, from its creation until ``read_streams``."""

    def __init__(self, internet: Internet) -> None:
        with internet.backbone.entered():
            self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(_ETH_P_ALL))
        internet.closing.enter_context(self._socket)
        self._socket.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
        self._socket.setblocking(False)

    def read_streams(self, *, without: str | None = None) -> list[bytes]:
        """Reassemble each direction of each TCP connection, except the connections of one address."""
        streams: dict[bytes, dict[int, bytes]] = defaultdict(dict)
        for packet in self._read_packets():
            addresses = (packet[12:16], packet[16:20])
            if packet[9] != socket.IPPROTO_TCP or without in map(socket.inet_ntoa, addresses):
                continue
            segment = packet[4 * (packet[0] & 0x0F) :]
            if payload := segment[4 * (segment[12] >> 4) :]:
                sequence = int.from_bytes(segment[4:8])
                streams[b"".join(addresses) + segment[:4]].setdefault(sequence, payload)
        return [b"".join(payload for _, payload in sorted(segments.items())) for segments in streams.values()]

    def _read_packets(self) -> list[bytes]:
        _, dropped = struct.unpack("II", self._socket.getsockopt(_SOL_PACKET, _PACKET_STATISTICS, 8))
        assert not dropped, f"the capture lost {dropped} packets"
        packets = []
        while True:
            try:
                packet, (_, protocol, *_) = self._socket.recvfrom(_MAX_PACKET_BYTES)
            except BlockingIOError:
                return packets
            if protocol == _ETH_P_IP:
                packets.append(packet)
