"""Directories as inputs: a tree is sent as one deterministic tar archive.

The archive has the names, the content and the executable bit of regular files, and all directories. It has no owners or
times, and its members are sorted, so equal trees have one CID. Names are bytes, and need not be UTF-8. Symbolic links
are followed when packing, as ``shutil.copytree`` does, so an archive has none.

Archives come from requesters, so only what ``TreeArchive`` writes is read. ``tarfile.open`` is not used, because it
loads extended headers of any size.
"""

from __future__ import annotations

import bisect
import os
import stat
import tarfile
from collections.abc import Container, Iterator
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from swarm.errors import MalformedInput, UnsupportedValue
from swarm.ipfs.file_archive import MAX_DEPTH, MAX_MEMBERS, MAX_PATH_BYTES, is_valid_path

#: It fits in a worker's default ``--max-disk``.
MAX_INPUT_BYTES: Final = 8 * 1000**3
_BLOCK_BYTES: Final = tarfile.BLOCKSIZE
#: Most file systems allocate space in such blocks.
_DISK_BLOCK_BYTES: Final = 4096
_END: Final = bytes(2 * _BLOCK_BYTES)
#: It maps each byte to one character.
_ENCODING: Final = "latin-1"


class Member(NamedTuple):
    """A file or a directory, with its path below the top of the tree."""

    path: bytes
    is_directory: bool
    size_bytes: int = 0
    is_executable: bool = False


class TreeArchive:
    """The archive of a directory. It is never stored: any part of it is read from the files on demand.

    Args:
        selected: The relative paths of its members. By default, it has everything below the directory.

    Raises:
        UnsupportedValue: The tree has a special file, a broken or circular link, or exceeds a limit.
        OSError: A directory cannot be listed.
    """

    def __init__(self, directory: Path, selected: Container[str] | None = None) -> None:
        self._top = os.fsencode(directory)
        self._selected = selected
        self._members: list[Member] = []
        #: The offset of each member's header, and lastly that of the end marker.
        self._offsets = [0]
        self._digest = 0
        for member, modified_ns in _walk(self._top, b"", (), self._selected):
            if len(self._members) == MAX_MEMBERS:
                message = f"{directory} has more than {MAX_MEMBERS:,} files and directories"
                raise UnsupportedValue(message, hint="split it, or pack it into one file")
            self._members.append(member)
            self._offsets.append(self._offsets[-1] + len(_encode_header(member)) + _pad(member.size_bytes))
            self._digest = hash((self._digest, member, modified_ns))
        self.size_bytes = self._offsets[-1] + len(_END)

    def read(self, offset: int, size_bytes: int) -> bytes:
        """Read a range of the archive. Use ``has_changed`` to find out whether the content was consistent."""
        end = min(offset + size_bytes, self.size_bytes)
        data = bytearray(max(0, end - offset))
        index = bisect.bisect_right(self._offsets, offset) - 1
        while index < len(self._members) and self._offsets[index] < end:
            self._copy_member(self._members[index], memoryview(data), self._offsets[index] - offset)
            index += 1
        return bytes(data)

    def has_changed(self) -> bool:
        """Return whether a member was added, removed or modified since the tree was listed."""
        digest = 0
        for member, modified_ns in _walk(self._top, b"", (), self._selected):
            digest = hash((digest, member, modified_ns))
        return digest != self._digest

    def _copy_member(self, member: Member, window: memoryview, start: int) -> None:
        """Copy the visible part of a member that begins at ``start``, which may be before the window."""
        header = _encode_header(member)
        visible = header[max(0, -start) : len(window) - start]
        window[max(0, start) : max(0, start) + len(visible)] = visible
        start += len(header)
        if target := window[max(0, start) : max(0, start + member.size_bytes)]:
            with open(os.path.join(self._top, member.path), "rb") as file:
                file.seek(max(0, -start))
                file.readinto(target)


def _walk(
    top: bytes, directory: bytes, parents: tuple[tuple[int, int], ...], selected: Container[str] | None
) -> Iterator[tuple[Member, int]]:
    """Yield the members below a directory with their modification times, sorted by name and parents first."""
    location = os.path.join(top, directory)
    status = os.stat(location)
    identity = (status.st_dev, status.st_ino)
    if identity in parents:
        raise UnsupportedValue(f"{_show(location)} links to a directory that contains it", hint="remove the link")
    for name in sorted(os.listdir(location)):
        path = os.path.join(directory, name)
        if selected is not None and os.fsdecode(path) not in selected:
            continue
        status = _stat_member(top, path)
        if stat.S_ISDIR(status.st_mode):
            yield Member(path, is_directory=True), 0
            yield from _walk(top, path, (*parents, identity), selected)
        else:
            is_executable = bool(status.st_mode & stat.S_IXUSR)
            yield Member(path, False, status.st_size, is_executable), status.st_mtime_ns


def _stat_member(top: bytes, path: bytes) -> os.stat_result:
    location = os.path.join(top, path)
    if not is_valid_path(path):
        raise UnsupportedValue(
            f"the path {_show(location)} is too long or too deep",
            hint=f"a path in a directory may have {MAX_PATH_BYTES:,} bytes and {MAX_DEPTH} levels",
        )
    try:
        status = os.stat(location)
    except OSError as exc:
        if os.path.islink(location):
            message = f"cannot follow the link {_show(location)}: {exc.strerror}"
            raise UnsupportedValue(message, hint="repair or remove the link") from exc
        raise
    if not (stat.S_ISDIR(status.st_mode) or stat.S_ISREG(status.st_mode)):
        message = f"{_show(location)} is not a regular file or a directory"
        raise UnsupportedValue(message, hint="move it out of the directory")
    return status


def _encode_header(member: Member) -> bytes:
    info = tarfile.TarInfo(member.path.decode(_ENCODING))
    info.type = tarfile.DIRTYPE if member.is_directory else tarfile.REGTYPE
    info.mode = 0o755 if member.is_directory or member.is_executable else 0o644
    info.size = member.size_bytes
    return info.tobuf(tarfile.GNU_FORMAT, _ENCODING)


def measure_member(size_bytes: int) -> int:
    """Return the disk space that a file or a directory takes when it is unpacked."""
    return (size_bytes // _DISK_BLOCK_BYTES + 1) * _DISK_BLOCK_BYTES


def read_members(archive: BinaryIO) -> Iterator[Member]:
    """Yield the members of an untrusted archive. At each one, the file's position is the start of its content.

    Raises:
        MalformedInput: The archive is invalid, has a link, a special file or an unsafe path, or exceeds a limit.
    """
    archive_bytes = archive.seek(0, os.SEEK_END)
    archive.seek(0)
    directories: list[bytes] = [b""]
    previous: list[bytes] = []
    count = 0
    while archive.tell() != archive_bytes - len(_END):
        member = _read_member(archive)
        end = archive.tell() + _pad(member.size_bytes)
        count += 1
        if count > MAX_MEMBERS:
            raise MalformedInput(f"the archive has more than {MAX_MEMBERS:,} members")
        if end > archive_bytes - len(_END):
            raise MalformedInput(f"the archive ends within {_show(member.path)}")
        names = member.path.split(b"/")
        del directories[len(names) :]
        if names <= previous or directories[-1] != os.path.dirname(member.path):
            raise MalformedInput(f"{_show(member.path)} is repeated or out of order in the archive")
        if member.is_directory:
            directories.append(member.path)
        previous = names
        yield member
        archive.seek(end)
    if archive.read() != _END:
        raise MalformedInput("the archive has no end marker")


def _read_member(archive: BinaryIO) -> Member:
    info = _read_header(archive)
    path = info.name.encode(_ENCODING)
    if info.type == tarfile.GNUTYPE_LONGNAME:
        if info.size > MAX_PATH_BYTES + len(b"/\0"):
            raise MalformedInput(f"the archive has a path of more than {MAX_PATH_BYTES:,} bytes")
        path = archive.read(_pad(info.size)).partition(b"\0")[0].removesuffix(b"/")
        info = _read_header(archive)
    if not is_valid_path(path):
        raise MalformedInput(f"the archive has the invalid path {_show(path)}")
    if info.type == tarfile.DIRTYPE:
        return Member(path, is_directory=True)
    if info.type != tarfile.REGTYPE:
        raise MalformedInput(f"{_show(path)} in the archive is not a regular file or a directory")
    return Member(path, False, info.size, bool(info.mode & stat.S_IXUSR))


def _read_header(archive: BinaryIO) -> tarfile.TarInfo:
    try:
        info = tarfile.TarInfo.frombuf(archive.read(_BLOCK_BYTES), _ENCODING, "strict")
    except tarfile.HeaderError as exc:
        raise MalformedInput(f"not the archive of a directory: {exc}") from exc
    if info.size < 0:
        raise MalformedInput("the archive has a member with a negative size")
    return info


def _pad(size_bytes: int) -> int:
    """Round a size up to whole blocks."""
    return size_bytes + -size_bytes % _BLOCK_BYTES


def _show(path: bytes) -> str:
    return path.decode(errors="backslashreplace")
