"""The default data directory of this host's worker. Hosts can share a home directory, as with NFS.

The first host keeps the plain directory, which records its name. Each further host gets ``worker@NAME`` beside that.
"""

from __future__ import annotations

import contextlib
import glob
import os
import socket
import tempfile
from pathlib import Path
from typing import Final
from urllib.parse import quote

import msgspec

from swarm.protocol.identity import LOCK_FILE, is_locked
from swarm.system.files.atomic import write_private
from swarm.system.platform.files import rename_exclusively
from swarm.system.platform.processes import identify_boot

HOST_FILE: Final = "host.json"
#: Any other type of file system may be mounted by several hosts.
_LOCAL_FILE_SYSTEMS: Final = frozenset(
    {"apfs", "bcachefs", "btrfs", "ecryptfs", "ext2", "ext3", "ext4", "f2fs", "hfs", "overlay", "tmpfs", "xfs", "zfs"}
    | {"NTFS", "ReFS"}
)
_CONTAINER_FILES: Final = ("/.dockerenv", "/run/.containerenv")


class Host(msgspec.Struct, frozen=True):
    """The host that a directory belongs to. ``boot`` stays the same if it is renamed while it runs."""

    name: str
    boot: str


def describe_host() -> Host:
    return Host(socket.gethostname(), identify_boot())


def find_directory(default: Path, host: Host) -> Path:
    """Return a host's own directory, which need not exist, given the default one."""
    default = default.expanduser()
    own = default.with_name(f"{default.name}@{quote(host.name, safe='')}")
    if os.path.exists(own) or find_other_host(default, host) is not None:
        return own
    return default


def claim_directory(default: Path, host: Host) -> Path:
    """Return a host's own directory. If several hosts start at once, only one of them gets the default one."""
    directory = find_directory(default, host)
    with contextlib.suppress(OSError):  # another host was first, or locking the directory will report the problem
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        if not any(directory.iterdir()):
            (directory / LOCK_FILE).touch(mode=0o600)  # it marks a data directory
        if (directory / LOCK_FILE).exists():
            _create_record(directory, host)
    return find_directory(default, host)


def record_host(directory: Path, host: Host, *, is_claimed: bool = False) -> None:
    """Update the record in a locked directory. Another host's stays, unless ``claim_directory`` has chosen this one."""
    owner = _read_record(directory)
    if owner != host and (is_claimed or owner is None or owner.name == host.name or is_private(directory)):
        with contextlib.suppress(OSError):  # a full disk is reported elsewhere
            write_private(directory / HOST_FILE, msgspec.json.encode(host))


def find_other_host(directory: Path, host: Host) -> str | None:
    """Return the name of the host that a directory belongs to, unless that is this one under any name.

    Laptops and containers change their names, and must keep their keys.
    """
    owner = _read_record(directory)
    if owner is None or owner.name == host.name:
        return None
    is_renamed = is_private(directory) and (owner.boot == host.boot or not is_locked(directory))
    return None if is_renamed else owner.name


def is_private(directory: Path) -> bool:
    """Return whether a directory is on this machine's own disk, and no other host has one beside it."""
    has_neighbours = "@" in directory.name or any(directory.parent.glob(f"{glob.escape(directory.name)}@*"))
    return not has_neighbours and _is_mounted_by_one_machine(directory)


def _is_mounted_by_one_machine(directory: Path) -> bool:
    import psutil  # most commands do not get here

    if "KUBERNETES_SERVICE_HOST" in os.environ or any(map(os.path.exists, _CONTAINER_FILES)):
        return True  # a volume of any type passes from one container to its replacement
    types = {Path(mount.mountpoint): mount.fstype for mount in psutil.disk_partitions(all=True)}
    real = directory.resolve()
    return next((types[path] for path in (real, *real.parents) if path in types), None) in _LOCAL_FILE_SYSTEMS


def _read_record(directory: Path) -> Host | None:
    try:
        return msgspec.json.decode((directory / HOST_FILE).read_bytes(), type=Host)
    except (OSError, msgspec.MsgspecError):  # releases before 0.5.0 wrote none
        return None


def _create_record(directory: Path, host: Host) -> None:
    """Write the record, or raise ``FileExistsError``. This needs no lock, which some shared file systems lack."""
    with tempfile.TemporaryDirectory(prefix=".host-", dir=directory) as temporary:
        draft = Path(temporary, HOST_FILE)
        write_private(draft, msgspec.json.encode(host))
        rename_exclusively(str(draft), str(directory / HOST_FILE))
