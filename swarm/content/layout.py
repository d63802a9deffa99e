"""The paths of a drop-in's program, which its sandboxes reproduce. A bundle has them in ``LAYOUT_FILE``."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec

from swarm.errors import MalformedInput
from swarm.ipfs.file_archive import is_valid_path

LAYOUT_FILE: Final = "layout.json"
#: The worker's socket beside that, if the process may fetch the caller's files.
SOCKET_FILE: Final = "files"
#: A worker has this label if it can reproduce a layout.
LAYOUT_LABEL: Final = "sandbox:files"
#: In a sandbox: the layers of its root directory. The upper one has what was written, and exists only with an overlay.
CODE_LAYER: Final = "/.swarm/code"
SNAPSHOT_LAYER: Final = "/.swarm/snapshot"
UPPER_LAYER: Final = "/.swarm/upper"
#: A process that fetches its files keeps the caller's versions here while its calls change them.
ORIGINALS_LAYER: Final = "/.swarm/originals"
#: Without a sandbox, this variable may name a directory that stands for the root, and has links to the lower layers.
PREFIX_VARIABLE: Final = "SWARM_LAYOUT_PREFIX"
#: The name of that directory, or of the one that becomes the root of a sandbox.
MOUNT_POINT: Final = "swarm-prefix"
#: A sandbox needs these directories for itself.
RESERVED_PATHS: Final = ("/.swarm", "/dev", "/environment", "/proc", "/runtime", "/swarm", "/sys")
#: It bounds the directories that a worker creates.
_MAX_NAMES: Final = 200_000
CACHE_NAME: Final = re.compile(r"\.([\w.-]*[_.-])?cache")
#: Libraries create these in a home directory, for their settings and compiled code.
_SETTINGS_NAMES: Final = frozenset({".config", ".fontconfig", ".java", ".nv"})


class Layout(msgspec.Struct, frozen=True, kw_only=True):
    """Absolute paths on the caller's machine."""

    #: The working directory.
    directory: str
    home: str
    #: The files and directories that calls see. None is a link, and inner ones come first.
    shared: tuple[str, ...] = ()
    #: The targets of ``--read`` and ``--files``. Only the caller uses them.
    read_only: tuple[str, ...] = ()
    writable: tuple[str, ...] = ()
    #: The caller's disk may ignore letter case or Unicode normalization.
    ignores_spelling: bool = False
    #: The empty directories in the working directory. A C library may ignore that it cannot write to a missing one.
    empty: tuple[str, ...] = ()
    #: The links through which the caller has named those, and their targets.
    links: dict[str, str] = {}
    #: The directories of ``sys.path`` that have the program's modules, and the bundle's files that belong in each.
    code: dict[str, list[str]] = {}
    #: All of ``sys.path``, for the user's own hosts.
    search_path: tuple[str, ...] = ()
    #: Added hosts may fetch files. These paths are the caller's even if they are hidden, or if the host has them too.
    offered: tuple[str, ...] = ()

    def list_code_files(self) -> list[str]:
        return [os.path.join(root, name) for root, names in self.code.items() for name in names]

    def list_paths(self) -> list[str]:
        return [self.directory, self.home, *self.shared, *self.empty, *self.links, *self.list_code_files()]

    def is_read_only(self, path: str) -> bool:
        """Return whether the innermost named path around another one is only for reading."""
        return find_root(path, sorted((*self.read_only, *self.writable), reverse=True)) in self.read_only

    def is_cache(self, path: str) -> bool:
        """Return whether a path is the top of a library's cache or settings."""
        if path == "/var/cache":  # Fontconfig, and so Matplotlib, writes there
            return True
        parent, _, name = path.rpartition("/")
        return bool(CACHE_NAME.fullmatch(name)) or (name in _SETTINGS_NAMES and parent == self.home.rstrip("/"))

    def resolve(self, path: str) -> str:
        """Return the absolute form of a path, without ``links``. This does not touch the disk."""
        path = os.path.abspath(path)
        if link := find_root(path, self.links):
            return self.links[link] + path.removeprefix(link)
        return path

    def relocate(self, prefix: str) -> Layout:
        """Return the layout that a worker reproduces below a directory."""

        def move(path: str) -> str:
            return (prefix + path).rstrip("/") or "/"

        return msgspec.structs.replace(
            self,
            directory=move(self.directory),
            home=move(self.home),
            shared=tuple(map(move, self.shared)),
            empty=tuple(map(move, self.empty)),
            links={move(link): move(target) for link, target in self.links.items()},
            code={move(root): names for root, names in self.code.items()},
        )

    def encode(self) -> bytes:
        return json.dumps(msgspec.structs.asdict(self)).encode()  # msgspec refuses names that are not UTF-8


def find_root(path: str, roots: Iterable[str]) -> str | None:
    """Return the first of some normalized paths that is, or contains, another."""
    for root in roots:
        if path == root or path.startswith(root + "/"):
            return root
    return None


def is_reproducible(path: str) -> bool:
    if not path.startswith("/") or find_root(path, RESERVED_PATHS):
        return False
    return path == "/" or is_valid_path(os.fsencode(path[1:]))


def read_layout(bundle: Path) -> Layout | None:
    """Return the layout of an unpacked bundle if it has one, or raise ``MalformedInput``."""
    if not (bundle / LAYOUT_FILE).is_file():
        return None
    try:
        layout = msgspec.convert(json.loads((bundle / LAYOUT_FILE).read_bytes()), Layout)
        paths = layout.list_paths()
        is_valid = all(map(is_reproducible, paths)) and sum(path.count("/") for path in paths) <= _MAX_NAMES
    except (ValueError, RecursionError, msgspec.ValidationError):
        is_valid = False
    if not is_valid or any(os.path.isabs(name) for names in layout.code.values() for name in names):
        raise MalformedInput("its layout is invalid")
    return layout
