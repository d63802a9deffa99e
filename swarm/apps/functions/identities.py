"""The identities of files and listening sockets. They show whether a worker and its caller have the same one."""

from __future__ import annotations

import contextlib
import errno
import functools
import os
import socket
import zlib
from pathlib import Path
from typing import Final

from swarm.apps.functions.unshared import read_mounts
from swarm.content.layout import find_root
from swarm.system.process.disks import is_network_type

LOOPBACK: Final = "localhost:"
#: The identity of what does not exist.
NOTHING: Final = "-"
#: The stamp of a path whose content has not been used.
ANY_CONTENT: Final = "*"
#: The states of sockets that accept connections or datagrams, as ``/proc/net`` shows them.
_OPEN_STATES: Final = {"tcp": "0A", "udp": "07"}


def identify_file(path: str) -> str:
    """Return a file's identity. On a network file system, only the inode is the same for all machines."""
    try:
        status = os.stat(path)
    except (OSError, ValueError):
        return NOTHING
    if find_root(path, _list_network_mounts()):
        return str(status.st_ino)
    return f"{identify_machine()}:{status.st_dev}:{status.st_ino}"


def has_file(identity: str, path: str) -> bool:
    """Return whether this machine has the file that another has identified. Either may be the other's server."""
    own = identify_file(path)
    return own != NOTHING and (identity in (own, own.rpartition(":")[2]) or own == identity.rpartition(":")[2])


def has_disk(identity: str, path: str) -> bool:
    """Return whether a path is on the disk on which another machine has identified a file."""
    return identity.rpartition(":")[0] == identify_file(path).rpartition(":")[0]


def may_share_disk(machine: str, path: str) -> bool:
    """Return whether another machine may see a path, given its result of ``identify_machine``."""
    return machine == identify_machine() or find_root(path, _list_network_mounts()) is not None


def stamp_content(path: str) -> str:
    """Return a file's size, or a checksum of the names in a directory. Copies on two machines agree in that."""
    try:
        if os.path.isdir(path):
            return str(zlib.crc32(b"/".join(sorted(os.listdir(os.fsencode(path))))))
        return str(os.path.getsize(path))
    except OSError:
        return NOTHING


def identify_listener(inode: str | None) -> str:
    return NOTHING if inode is None else f"{identify_machine()}:{inode}"


def has_other_listener(identity: str, address: str) -> bool:
    """Return whether a server listens at an address, and is not the one that another machine has identified there."""
    return identify_listener(find_listener(address)) not in (NOTHING, identity)


def find_listener(address: str) -> str | None:
    """Return the inode that listens at ``localhost:80``, ``localhost:80/udp``, ``/path`` or ``@name``, if any does."""
    if address.startswith("/"):
        return identify_file(address) if os.path.exists(address) else None
    if address.startswith("@"):
        return next((row[6] for row in _read_table("unix") if row[7:] == [address]), None)
    port, _, protocol = address.removeprefix(LOOPBACK).partition("/")
    protocol = protocol or "tcp"
    if not (port.isdecimal() and int(port) in range(1, 2**16) and protocol in _OPEN_STATES):
        return None
    if not os.path.exists("/proc/net/tcp"):  # macOS
        return port if _is_taken(int(port), protocol) else None
    rows = _read_table(protocol) + _read_table(f"{protocol}6")
    ending = f":{int(port):04X}"
    return min((row[9] for row in rows if row[1].endswith(ending) and row[3] == _OPEN_STATES[protocol]), default=None)


def _is_taken(port: int, protocol: str) -> bool:
    """Test a port without connecting to it, because a worker has chosen it."""
    with socket.socket(type=socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM) as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError as exc:
            return exc.errno in (errno.EADDRINUSE, errno.EACCES)
    return False


def _read_table(name: str) -> list[list[str]]:
    with contextlib.suppress(OSError):  # the kernel lacks that protocol
        return [line.split() for line in os.fsdecode(Path("/proc/net", name).read_bytes()).splitlines()[1:]]
    return []


@functools.cache
def identify_machine() -> str:
    with contextlib.suppress(OSError):
        return Path("/proc/sys/kernel/random/boot_id").read_text()[:8]
    return ""


@functools.cache
def _list_network_mounts() -> list[str]:
    with contextlib.suppress(OSError):
        return [path for path, kind in read_mounts().items() if is_network_type(kind)]
    return []
