"""The definition of what belongs to the machine. A call may miss or change that without a gap."""

from __future__ import annotations

import enum
import functools
import os
import re
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Final, Protocol

import swarm
from swarm.apps.functions.in_place import InPlace
from swarm.apps.functions.network import is_isolated
from swarm.apps.functions.unshared import read_mounts
from swarm.content.environment import HOME, TEMPORARY, TEMPORARY_NAME
from swarm.content.layout import CACHE_NAME, RESERVED_PATHS, Layout, find_root

#: The kernel's files, and the system's settings, libraries and state.
_MACHINE: Final = re.compile(
    r"/(\.[^/]+|dev(?!/shm/)|dev/shm/sem\.[^/]+|etc|proc|run(?!/media/|/user/)|selinux|sys|var/(cache|db|run)"
    r"|var/lib/(dbus|sss)|nix/store"
    r"|(usr/(local/)?)?(etc|include|lib\d*|libexec|share/(font\w+|locale[\w-]*|terminfo|zoneinfo)))(/|$)"
)
#: The same in a home directory, and the directories that only hold the settings and caches of all programs.
_LOGIN: Final = re.compile(
    r"~/\.((cache/|config/|local/share/)?font[\w.]+|java|local/lib|nv|terminfo)(/|$)|~/\.(cache|config|local(/share)?)$"
)
#: While a library is being imported, it also looks for optional things in these places.
_INSTALLED: Final = re.compile(r"/(bin|opt|sbin|usr|var)(/|$)")
#: The C library and desktop programs try these services, and do without them.
_SERVICES: Final = re.compile(r"/dev/log$|/(nscd|systemd|dbus|sss|avahi-daemon|\.X11-unix)/|/run/user/\d+/bus$")
_TEMPORARY_DIRECTORIES: Final = ("/tmp", "/var/tmp", "/dev/shm")  # noqa: S108 -- they are only compared


class Zone(enum.Enum):
    """What a path is to the caller."""

    #: Each machine has its own, and that is expected.
    MACHINE = enum.auto()
    #: The caller has the same file, and gets its changes.
    SHARED = enum.auto()
    #: It disappears with the process.
    PRIVATE = enum.auto()
    #: It is on the host's own disk. In a sandbox, it has been granted or installed, and is read-only.
    HOST = enum.auto()


class Copies(Protocol):
    """The part of a ``View`` that says where a process has copies of the caller's files."""

    @property
    def layout(self) -> Layout: ...

    @property
    def prefix(self) -> str: ...

    @property
    def is_fetching(self) -> bool: ...


class Surroundings:
    """The paths of a worker's process. See ``Reporter`` for the arguments, apart from the ``ignored`` directories.

    Attributes:
        temporary: The directory of ``tempfile``, which may change between tasks.
        libraries: The prefixes of the paths of Python's modules.
    """

    def __init__(self, code: Path, view: Copies | None, in_place: InPlace | None, ignored: Iterable[str] = ()) -> None:
        self.view: Final = view
        self.in_place: Final = in_place
        self.is_sandbox: Final = str(code.parent) in RESERVED_PATHS
        self.is_isolated: Final = is_isolated()
        self.is_fetching: Final = view is not None and view.is_fetching
        self.temporary = ""
        self._scratch: Final = (*RESERVED_PATHS, f"/tmp/{TEMPORARY_NAME}")  # noqa: S108 -- it is only compared
        self.libraries: Final = (f"{sys.prefix}/lib/", f"{sys.base_prefix}/lib/", f"{swarm.__path__[0]}/")
        self._code: Final = os.path.realpath(code)
        self.bundle: Final = os.path.dirname(self._code)
        self.home: Final = os.path.realpath(os.path.expanduser("~"))
        self._directory: Final = os.getcwd()
        self.prefix: Final = view.prefix if view else ""
        self._mounts: Final = read_mounts().keys() - {"/", *_TEMPORARY_DIRECTORIES, "/dev", self.bundle}
        self._software: Final = list(map(os.path.realpath, (*self._list_software(), *ignored)))

    def locate(self, path: str) -> Zone:
        """Return the zone of a path that has no links."""
        if self.is_fetching:
            return self._locate_fetched(path)
        directory, _, name = path.rpartition("/")
        if directory and not name.startswith((".", "__")) and self._locate(directory) is Zone.SHARED:
            return Zone.SHARED  # this only saves time
        return self._locate(path)

    def is_shared(self, path: str) -> bool:
        return self.locate(path) is Zone.SHARED

    @functools.lru_cache(maxsize=10_000)  # noqa: B019 -- a process has one instance
    def _locate_fetched(self, path: str) -> Zone:
        """Let every path be the caller's, apart from the host's own, and from libraries' settings and scratch files."""
        assert self.view is not None  # noqa: S101
        zone = self._locate(path)
        if zone in (Zone.MACHINE, Zone.HOST):
            return zone
        if find_root(path, self._scratch) or not path.startswith(f"{self.prefix}/") or path == "/":
            return Zone.PRIVATE
        if path.startswith(f"{self.home}/."):
            hidden = (root for root in self.view.layout.shared if root.startswith(f"{self.home}/."))
            return Zone.SHARED if find_root(path, hidden) else Zone.PRIVATE
        if self.is_sandbox and (root := find_root(path, self.view.layout.shared)):
            return self._locate_offered(path, root)
        return Zone.PRIVATE if zone is Zone.PRIVATE and self.is_installed(path) else Zone.SHARED

    def _locate_offered(self, path: str, root: str) -> Zone:
        """Treat an environment within the project, such as ``.pixi/envs/default``, like one outside of it.

        Its files have been sent and mounted. The caller would refuse to describe those, and ``.pixi/envs``.
        """
        mounts = [mount for mount in self._mounts if mount.startswith(f"{root}/")]
        if find_root(path, mounts):
            return Zone.HOST
        is_parent = any(find_root(mount, [path]) for mount in mounts)
        return Zone.PRIVATE if is_parent and "/." in os.path.dirname(path.removeprefix(root)) else Zone.SHARED

    @functools.lru_cache(maxsize=10_000)  # noqa: B019 -- a process has one instance
    def _locate(self, path: str) -> Zone:
        if find_root(path, self._software) or "/__pycache__" in path:
            return Zone.MACHINE
        if self.view is not None and find_root(path, self.view.layout.shared):
            return Zone.SHARED
        name = self.shorten(path)
        if is_login_path(name) or (_MACHINE.match(name) and not self._is_in_project(path)):
            return Zone.MACHINE
        if self.in_place is not None:
            return Zone.SHARED if self.in_place.is_shared(f"{path}/.keep") else Zone.HOST
        if self.is_sandbox:
            is_private = not find_root(path, self._mounts)
        else:
            is_private = bool(find_root(path, [self.bundle, self.temporary]))
        return Zone.PRIVATE if is_private else Zone.HOST

    def shorten(self, path: str) -> str:
        """Return the form of a path in a report."""
        if self.temporary not in _TEMPORARY_DIRECTORIES and find_root(path, [self.temporary]):
            return TEMPORARY + path.removeprefix(self.temporary)
        if find_root(path, [self.home]):
            return HOME + path.removeprefix(self.home)
        if self.view is None and find_root(path, [self.bundle]):
            return os.path.relpath(path, self._code)
        return path.removeprefix(self.prefix) or "/"

    def is_hidden(self, path: str) -> bool:
        """Return whether a path is where libraries keep their settings, caches and temporary files."""
        return self.shorten(path).startswith((f"{HOME}/.", f"{TEMPORARY}/")) and not self._is_in_project(path)

    def is_cache(self, path: str) -> bool:
        """Return whether a path is in a cache in the home directory. Whoever misses it there can create it again."""
        return self.is_hidden(path) and any(map(CACHE_NAME.fullmatch, self.shorten(path).split("/")))

    def is_hosts_data(self, path: str) -> bool:
        """Return whether a path in ``Zone.HOST`` may stand for one of the caller's, and is not just the way to ours."""
        if self.is_sandbox or self.is_installed(path) or self.is_cache(path):
            return False
        ours = (self.bundle, self.temporary, *_TEMPORARY_DIRECTORIES, *self._software)
        return not any(f"{own}/".startswith(os.path.join(path, "")) for own in ours)

    def is_installed(self, path: str) -> bool:
        """Return whether a path is among the machine's or the environment's programs and their data."""
        if find_root(path, self._software) or (self.is_sandbox and find_root(path, self._mounts)):
            return True
        return bool(_INSTALLED.match(self.shorten(path))) and not self._is_in_project(path)

    def is_temporary_directory(self, path: str) -> bool:
        return path == self.temporary or path in _TEMPORARY_DIRECTORIES

    def is_stray(self, path: str) -> bool:
        """Return whether a path on the host's disk is the absolute one of a file that is shared below a prefix."""
        return self.view is not None and bool(self.prefix and find_root(self.prefix + path, self.view.layout.shared))

    def _is_in_project(self, path: str) -> bool:
        return self._directory != self.home and bool(find_root(path, [self._directory]))

    def _list_software(self) -> list[str]:
        if self.in_place is not None:
            return [*self.libraries, self.bundle, os.fsdecode(self.in_place.records)]
        paths = [swarm.__path__[0], f"{self.bundle}/inputs", "/runtime"]
        if not self.is_sandbox:  # the worker's own packages are on the path too
            paths += (one for one in sys.path if not find_root(os.path.realpath(one), [self.bundle]))
        if self.view is not None:
            paths.append(self._code)
        if sys.prefix != sys.base_prefix:  # otherwise, it is the caller's own, which may have files of no package
            paths += [*self.libraries, sys.prefix]
        return paths


def is_login_path(name: str) -> bool:
    """Return whether each machine has its own version of a path that starts with ``~``, such as ``~/.fonts``."""
    return _LOGIN.match(name) is not None


def is_machine_service(address: str) -> bool:
    return _SERVICES.search(address) is not None
