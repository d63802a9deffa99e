"""The rule for the files of a directory that may be sent: ``Listing`` judges names, and ``check_files`` content."""

from __future__ import annotations

import contextlib
import operator
import os
import stat
import time
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from swarm.apps.functions.privacy.files import check_file
from swarm.apps.functions.privacy.known import list_secrets
from swarm.apps.functions.privacy.names import check_directory, check_private, is_password_store
from swarm.content.layout import Layout, find_root
from swarm.errors import ConfigurationError
from swarm.ipfs.file_archive import MAX_MEMBERS, Entry, build_entry
from swarm.system.process.reading import LockKeepingPath

#: Nobody misses these.
CLUTTER: Final = frozenset({"__pycache__", ".DS_Store"})
#: A call's output has such a name until it replaces the user's file.
STAGING_PREFIX: Final = ".swarm-staged-"
_ABANDONED_S: Final = 24 * 3600


class Stamp(NamedTuple):
    """What changes with a file. All directories have the same stamp."""

    mode: int
    size_bytes: int = 0
    modified_ns: int = 0
    changed_ns: int = 0
    inode: int = 0

    def build_entry(self, path: str) -> Entry:
        return build_entry(path, self.mode, self.size_bytes, self.modified_ns)


#: The paths that the program's pools have not sent, by their checksums in ``EnvironmentReport.read_files``.
WITHHELD_PATHS: Final[dict[int, str]] = {}
DIRECTORY: Final = Stamp(stat.S_IFDIR)
_STAMP_FIELDS: Final = operator.attrgetter("st_mode", "st_size", "st_mtime_ns", "st_ctime_ns", "st_ino")


class Listing:
    """The shared files at or below some paths. A link counts as a copy of its target, if that is shared too.

    Args:
        earlier: The stamps of an earlier listing. Its unchanged files need no further checks.

    Attributes:
        stamps: The files and directories.
        withheld: The reason for each path that is not shared.
    """

    def __init__(self, layout: Layout, paths: Iterable[str], earlier: Mapping[str, Stamp] | None = None) -> None:
        self.stamps: Final[dict[str, Stamp]] = {}
        self.withheld: Final[dict[str, str]] = {}
        self._layout: Final = layout
        self._earlier: Final = earlier or {}
        for path in paths:
            self._add(path, os.path.basename(path), ())

    def _add(self, path: str, name: str, links: tuple[str, ...]) -> None:
        if name in CLUTTER or path in self._layout.links:
            return
        if name.startswith(STAGING_PREFIX):
            _remove_abandoned(path)
            return
        reason = None if path in self._layout.shared else check_private(name)
        try:
            reason = reason or self._add_allowed(path, links)
        except (FileNotFoundError, NotADirectoryError):
            return
        except OSError as exc:
            reason = f"it cannot be read ({exc.strerror})"
        if reason is not None:
            self.withheld[path] = reason

    def _add_allowed(self, path: str, links: tuple[str, ...]) -> str | None:
        """Add a path whose name is allowed, or return why it is withheld. ``links`` have led to it."""
        status = os.lstat(path)
        if stat.S_ISLNK(status.st_mode):
            target = os.path.realpath(path)
            links += (os.path.join(os.path.realpath(os.path.dirname(path)), os.path.basename(path)),)
            is_loop = any(find_root(link, [target]) for link in links)
            if is_loop or not _is_listed(self._layout, target):
                return f"it links to {target}"
            status = os.stat(path)
        if stat.S_ISREG(status.st_mode):
            self.stamps[path] = Stamp._make(_STAMP_FIELDS(status))
            return None
        if not stat.S_ISDIR(status.st_mode):
            return "it is not a regular file"
        if reason := check_directory(path):
            return reason
        names = os.listdir(path)
        if len(self.stamps) + len(names) >= MAX_MEMBERS:
            message = f"with {path}, more than {MAX_MEMBERS:,} files and directories would be shared"
            raise ConfigurationError(message, hint="name only the directories that calls need")
        self.stamps[path] = DIRECTORY
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            for name in names:
                member = f"{path}/{name}"
                stamp = self._earlier.get(member)
                if stamp is not None and _is_unchanged(stamp, name, descriptor):
                    self.stamps[member] = stamp
                else:
                    self._add(member, name, links)
        finally:
            os.close(descriptor)
        return None


def check_files(stamps: Mapping[str, Stamp], roots: Collection[str], known: Mapping[bytes, str]) -> dict[str, str]:
    """Return the reason for each listed file that stays behind. The user has named the ``roots``, so they are sent."""
    withheld = {}
    for path, stamp in stamps.items():
        if stamp is DIRECTORY or (path in roots and os.access(path, os.R_OK)):
            continue
        try:
            reason = check_file(LockKeepingPath(path), known)
        except PermissionError as exc:
            reason = f"it cannot be read ({exc.strerror})"
        if reason is not None:
            withheld[path] = reason
    return withheld


def is_shared(layout: Layout, path: Path) -> bool:
    """Return whether a file or a directory is sent with the shared ones."""
    real = os.path.realpath(path)
    if not _is_listed(layout, real):
        return False
    return real in layout.shared or not path.is_file() or check_file(LockKeepingPath(path), list_secrets()) is None


def _is_listed(layout: Layout, path: str) -> bool:
    root = find_root(path, layout.shared)
    if root is None or not os.path.exists(path):
        return False
    while path != root:
        if check_private(os.path.basename(path)) or check_directory(path) or is_password_store(path):
            return False
        path = os.path.dirname(path)
    return check_directory(root) is None


def _remove_abandoned(staged: str) -> None:
    """Remove a staged file if a killed program has left it."""
    with contextlib.suppress(OSError):
        if time.time() - os.lstat(staged).st_ctime > _ABANDONED_S:
            os.unlink(staged)


def _is_unchanged(stamp: Stamp, name: str, directory: int) -> bool:
    try:
        return stamp == _STAMP_FIELDS(os.lstat(name, dir_fd=directory))
    except OSError:
        return False
