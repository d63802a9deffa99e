"""The hub's answers to added hosts that ask for files. It reads only what they ask for, and stores no copies."""

from __future__ import annotations

import collections
import contextlib
import functools
import os
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from swarm.apps.functions.privacy.files import check_file, check_mode
from swarm.apps.programs.files.in_use import is_mapped
from swarm.apps.programs.files.offer import Offer
from swarm.apps.programs.files.returned_paths import is_misspelled
from swarm.apps.programs.files.versions import list_members, read_version
from swarm.content.layout import find_root
from swarm.content.manifest import ContentRef
from swarm.content.offered_files import MISSING, Answer, Need, Node, Query, hash_listing, hash_name
from swarm.ipfs.cid import LEAF_BYTES, is_raw, iter_blocks, raw_cid
from swarm.ipfs.file_archive import MAX_MEMBERS, is_valid_path, read_file
from swarm.ipfs.trees import MAX_INPUT_BYTES
from swarm.model import Cid
from swarm.system.text.paths import show_path
from swarm.system.text.sizes import format_bytes
from swarm.system.text.terminal import escape_line

#: A file of up to this size comes with its description, which saves a round trip. Only such files are sent in advance.
_MAX_INLINE_BYTES: Final = 64 * 1024
_MAX_PREDICTED_BYTES: Final = 2_000_000
#: A directory of this size has a few thousand members. The names of a larger one cost more than they save.
_MAX_NAMED_BYTES: Final = 64 * 1024
_MAX_NAMES: Final = 2000
_READ_ATTEMPTS: Final = 3
_MAX_ANNOUNCED: Final = 5


class _Source(NamedTuple):
    """A version of a file, with the offset of each leaf and the content of each other block."""

    path: str
    version: Node
    blocks: dict[Cid, int | bytes]


class FileServer:
    """The server of one program. Its methods block, and several threads may use them.

    Args:
        say: Tells the user something.
        umask: The program's.
    """

    def __init__(self, say: Callable[[str], object], *, umask: int = 0o022) -> None:
        self._say: Final = say
        self._umask: Final = umask
        #: The directories outside the offered paths from which something has been sent.
        self._further: Final[set[str]] = set()
        #: The large files that have been read, by their paths and by their CIDs.
        self._described: Final[dict[str, Node]] = {}
        self._sources: Final[dict[Cid, _Source]] = {}
        self._locks: Final[dict[str, threading.Lock]] = collections.defaultdict(threading.Lock)

    def set_offer(self, offer: Mapping[str, Sequence[str]], secrets: Mapping[str, str]) -> None:
        """Take the fields of the latest pool's ``Offer``, and its ``list_secrets`` in hexadecimal."""
        self._offer = Offer(**{name: tuple(paths) for name, paths in offer.items()})
        self._secrets = {bytes.fromhex(value): origin for value, origin in secrets.items()}

    def answer(self, query: Query) -> Answer:
        """Describe some paths. One that is invalid, or that has a link among its parents, is left out."""
        answer = Answer(time.monotonic_ns(), {})
        check = functools.cache(self._check_directory)
        try:
            for path, need in query.needed.items():
                answer.nodes.update(self._find(path, need, check))
        except OSError as exc:
            return Answer(error=exc.strerror or str(exc))
        room_bytes = _MAX_PREDICTED_BYTES
        for path, need in query.predicted.items():
            if path in answer.nodes:
                continue
            with contextlib.suppress(OSError):  # a call that needs it will ask again
                found = self._find(path, Need.STATUS, check)
                size_bytes = found.get(path, MISSING).size_bytes
                if need is Need.CONTENT and size_bytes <= min(_MAX_INLINE_BYTES, room_bytes):
                    found = self._find(path, need, check)
                    room_bytes -= size_bytes
                answer.nodes.update(found)
        return answer

    def has_content(self, cid: Cid) -> bool:
        return cid in self._sources

    def read_block(self, cid: Cid, block: Cid) -> bytes | None:
        """Return a block of a file that has been described, or None if that has changed."""
        if (source := self._sources.get(cid)) is None:
            return None
        offset = source.blocks.get(block)
        if not isinstance(offset, int):
            return offset
        with contextlib.suppress(OSError):
            data = b"".join(read_file(source.path, offset, min(LEAF_BYTES, source.version.size_bytes - offset)))
            is_same = not source.version.is_recent and read_version(source.path).stamp == source.version.stamp
            if is_same or raw_cid(data) == block:  # it may have grown
                return data
        return None

    def _check_directory(self, directory: str) -> tuple[bool, str | None]:
        """Return whether a directory's path has no link, and why its members stay here."""
        return os.path.realpath(directory) == directory, self._offer.check_parents(os.path.join(directory, "member"))

    def _find(self, raw_path: bytes, need: Need, check: Callable[[str], tuple[bool, str | None]]) -> dict[bytes, Node]:
        if not (raw_path.startswith(b"/") and is_valid_path(raw_path[1:])):
            return {}
        path = os.fsdecode(raw_path)
        is_real, refusal = check(os.path.dirname(path))
        if not is_real:
            return {}
        if refusal and (refusal := self._offer.check_parents(path)):
            return {raw_path: Node(refusal=refusal)}
        if sys.platform == "darwin" and is_misspelled(path):
            return {raw_path: Node(refusal="your disk has it under another spelling")}
        try:
            return {raw_path: self._describe(path, need)}
        except PermissionError as exc:
            return {raw_path: Node(refusal=f"it cannot be read ({exc.strerror})")}

    def _describe(self, path: str, need: Need) -> Node:
        node = self._read_status(path)
        if node.refusal:
            return node
        if node.is_file and need is Need.CONTENT:
            node = self._read_once(path, node)
            if not node.refusal:
                self._note_sent(path)
        elif node.is_directory and need is Need.MEMBERS:
            node = self._list(path, node)
        elif node.is_directory and node.size_bytes <= _MAX_NAMED_BYTES and os.access(path, os.R_OK):
            names = os.listdir(path)
            node = replace(node, names=frozenset(map(hash_name, names)) if len(names) <= _MAX_NAMES else None)
        return node

    def _read_status(self, path: str) -> Node:
        node = read_version(path)
        if not node.mode:
            return node
        refusal = self._offer.check(path)
        if not (node.is_file or node.is_directory or node.target):
            refusal = "it is not a regular file"
        return replace(node, refusal=refusal, target=b"") if refusal else node

    def _list(self, path: str, node: Node) -> Node:
        names = list(list_members(path))
        if len(names) > MAX_MEMBERS:
            raise OSError(f"it has more than {MAX_MEMBERS:,} members")
        members = {os.fsencode(name): self._read_status(f"{path}/{name}") for name in names}
        return replace(node, members=members, listing=hash_listing(names), names=frozenset(map(hash_name, names)))

    def _read_once(self, path: str, node: Node) -> Node:
        """Describe a file's content. All processes of all hosts may ask for a large one at the same time."""
        if node.size_bytes <= _MAX_INLINE_BYTES:
            return self._read(path)
        if node.size_bytes > MAX_INPUT_BYTES:
            raise OSError(f"it takes {format_bytes(node.size_bytes)}, and the limit is {format_bytes(MAX_INPUT_BYTES)}")
        with self._locks[path]:
            known = self._described.get(path, MISSING)
            is_served = known.content is None or known.data is not None or self._sources[known.content.cid].path == path
            if known.stamp != node.stamp or known.is_recent or not is_served:
                self._described[path] = self._read(path)
            return self._described[path]

    def _read(self, path: str) -> Node:
        for _ in range(_READ_ATTEMPTS):
            version = read_version(path)
            if not version.is_file:
                break
            if refusal := self._check_secrets(Path(path)):
                return replace(version, refusal=refusal)
            version = replace(version, is_recent=version.is_recent or is_mapped(path, version.changed_ns))
            blocks: dict[Cid, int | bytes] = {}
            offset = 0
            for cid, block in iter_blocks(read_file(path, 0, version.size_bytes)):
                blocks[cid] = offset if is_raw(cid) else block
                offset += len(block) if is_raw(cid) else 0
            if read_version(path).stamp != version.stamp:
                continue
            node = replace(version, content=ContentRef(cid, version.size_bytes))
            if version.size_bytes <= _MAX_INLINE_BYTES:
                return replace(node, data=block)
            self._sources[cid] = _Source(path, version, blocks)
            return node
        raise OSError("it changed while it was being read")

    def _check_secrets(self, path: Path) -> str | None:
        own_paths = (*self._offer.paths, *self._offer.caches)
        return check_file(path, self._secrets) or check_mode(path, own_paths, self._umask)

    def _note_sent(self, path: str) -> None:
        if find_root(path, (*self._offer.paths, *self._further)) or len(self._further) > _MAX_ANNOUNCED:
            return
        directory = find_root(path, self._offer.caches) or os.path.dirname(path)
        self._further.add(directory)
        name = escape_line(show_path(directory)) if len(self._further) <= _MAX_ANNOUNCED else "further directories"
        self._say(f"Added hosts are also fetching files in {name}")
