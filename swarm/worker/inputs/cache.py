"""The worker's inputs on disk.

Each input has a directory, named after its CID. It holds the file ``data``, and a hard link to it in ``names/`` for
each name that tasks use. An input's path is therefore stable, so that a function can cache what it loads from there.

A file is verified against its CID when this process first uses it, and again whenever its size or modification time
has changed. Only the blocks that are missing or damaged are then downloaded.

The archive of a directory is unpacked in ``trees/`` when this process first uses it. The archive is kept for peers.
A snapshot of shared files takes over the tree of an earlier version that no call is using, and changes what differs.

A workspace is a directory that the worker fills itself, such as an environment. It is evicted like an input.
"""

from __future__ import annotations

import contextlib
import os
from collections import OrderedDict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Final, Protocol

import attrs
import trio

from swarm.content.call_reports import INPUT_TOO_LARGE
from swarm.content.manifest import ContentRef
from swarm.errors import PeerError
from swarm.executors.base import INPUT_UNAVAILABLE, TaskDeferred, TaskFailed
from swarm.ipfs.blocks import measure_usable_space
from swarm.ipfs.cid import parse_cid
from swarm.ipfs.file_archive import is_file_archive
from swarm.model import Cid
from swarm.system.files.disk_full import is_out_of_space
from swarm.system.process.retention import delete_tree
from swarm.worker.inputs.blocks import BlockFile, list_leaves
from swarm.worker.inputs.root import RootSource
from swarm.worker.inputs.snapshots import Snapshot
from swarm.worker.inputs.trees import Tree, backdate, measure_directory, measure_tree, recall_size
from swarm.worker.inputs.usage import get_usage

#: The failure reason for an input that a function has changed.
INPUT_MODIFIED: Final = "input_modified"
#: The delay for a task whose input does not fit beside those that are in use.
BUSY_WAIT_S: Final = 2.0
#: It bounds the memory and the inodes that small inputs take.
MAX_ENTRIES: Final = 10_000
#: Scripts, ELF and two forms of Mach-O. Uploads with the same content share a file, so the content sets its mode.
_PROGRAM_PREFIXES: Final = (b"#!", b"\x7fELF", b"\xcf\xfa\xed\xfe", b"\xca\xfe\xba\xbe")
_WORKSPACE_PREFIX: Final = "work-"

#: A file's inode, size and modification time.
_Stamp = tuple[int, int, int]
#: Downloads the missing leaves of a file.
Download = Callable[[BlockFile, RootSource], Awaitable[None]]


class Holders(Protocol):
    """The processes that use entries between calls."""

    def list_held(self, *, is_idle: bool) -> set[Path]: ...

    async def vacate(self, directory: Path) -> None: ...


@attrs.define(eq=False)
class _Entry:
    directory: Path
    size_bytes: int
    users: int = 0
    lock: trio.Lock = attrs.field(factory=trio.Lock)
    file: BlockFile | None = None
    #: The state of the file when it was verified.
    stamp: _Stamp | None = None
    tree: Tree | None = None
    #: The space that the tree needs, once that is known, and the space that has been reserved for it.
    tree_bytes: int = 0
    reserved_bytes: int = 0
    #: The senders of the code that has used the tree. None stands for a task without code.
    senders: set[str | None] = attrs.field(factory=set)
    has_donated: bool = False

    @property
    def data(self) -> Path:
        return self.directory / "data"

    @property
    def trees(self) -> Path:
        return self.directory / "trees"


@attrs.frozen
class Workspace:
    """An open workspace.

    Attributes:
        measure: Counts what has been written, and evicts other entries to make room. Raises ``TaskFailed``.
        pin: Prevents its eviction until the worker exits.
    """

    path: Path
    measure: Callable[[], Awaitable[None]]
    pin: Callable[[], None]

    async def clear(self) -> None:
        await trio.to_thread.run_sync(delete_tree, self.path)
        self.path.mkdir(exist_ok=True)
        await self.measure()


class InputCache:
    """A cache that evicts the least recently used inputs, but none that is in use.

    Args:
        directory: The cache's directory, which is created when it is first needed.
        max_bytes: The limit for inputs and results together.
        result_bytes: Returns the size of the stored results.
        evict_results: Deletes the results that are no longer needed.

    Attributes:
        total_bytes: The size of all inputs, counting incomplete ones in full, and of the directories that calls write.
    """

    def __init__(
        self,
        directory: Path,
        *,
        max_bytes: int,
        result_bytes: Callable[[], int],
        evict_results: Callable[[], Awaitable[None]],
    ) -> None:
        self.holders: Holders | None = None
        self._directory = directory.absolute()
        self.max_bytes = max_bytes
        self._result_bytes = result_bytes
        self._evict_results = evict_results
        self._admitting = trio.Lock()
        self._entries: OrderedDict[Cid, _Entry] = OrderedDict()
        for path in sorted(self._directory.glob("*/"), key=os.path.getmtime):
            if path.name.startswith(_WORKSPACE_PREFIX):
                self._entries[path.name] = _Entry(path, recall_size(path))
            elif path.name.startswith("baf"):
                stamp = _read_stamp(path / "data")
                self._entries[path.name] = _Entry(path, stamp[1] if stamp else 0)
                delete_tree(self._entries[path.name].trees)
        self.total_bytes = sum(entry.size_bytes for entry in self._entries.values())

    def __contains__(self, cid: Cid) -> bool:
        return cid in self._entries

    def get_file(self, cid: Cid) -> BlockFile | None:
        """Return an input that this process has used or is downloading."""
        entry = self._entries.get(cid)
        return None if entry is None else entry.file

    def list_files(self) -> list[BlockFile]:
        return [entry.file for entry in self._entries.values() if entry.file is not None]

    def measure(self, ref: ContentRef) -> int:
        """Return the space that an input is known to need."""
        entry = self._entries.get(ref.cid)
        return ref.size_bytes if entry is None else ref.size_bytes + entry.tree_bytes

    def measure_entries(self, keys: Iterable[str]) -> int:
        entries = filter(None, map(self._entries.get, keys))
        return sum(entry.size_bytes + entry.reserved_bytes for entry in entries)

    def check_size(self, size_bytes: int) -> None:
        """Fail the attempt if inputs of this total size can never fit."""
        if size_bytes > self.max_bytes:
            detail = f"the task's inputs need {size_bytes:,} bytes, but this worker's --max-disk is {self.max_bytes:,}"
            raise TaskFailed(INPUT_TOO_LARGE, detail, retryable=True)

    @contextlib.asynccontextmanager
    async def open(
        self,
        source: RootSource,
        name: str,
        download: Download,
        *,
        is_directory: bool = False,
        sender: str | None = None,
    ) -> AsyncIterator[Path]:
        """Yield a read-only path to an input, downloading it if necessary. ``sender`` is that of the task's code.

        Raises:
            TaskFailed: The input is unavailable or too large, or it was modified while it was open.
            TaskDeferred: The input cannot be downloaded or stored at present.
        """
        if Path(name).name != name or name in ("", ".."):
            raise TaskFailed(INPUT_UNAVAILABLE, f"{name!r} is not a file name", retryable=False)
        async with contextlib.AsyncExitStack() as stack:
            try:
                entry = await self._acquire(source.ref)
                stack.callback(self._release, entry)
                path = await _prepare(entry, source, name, download)
                stamp = entry.stamp
                tree = await self._unpack(entry, name, sender) if is_directory else None
                opened = path if tree is None else tree.link(name)
            except PeerError as exc:
                raise TaskFailed(INPUT_UNAVAILABLE, f"the input {name} is invalid: {exc}", retryable=False) from exc
            except OSError as exc:
                reason = INPUT_TOO_LARGE if is_out_of_space(exc) else INPUT_UNAVAILABLE
                raise TaskFailed(reason, f"cannot store the input {name}: {exc.strerror}", retryable=True) from exc
            yield opened
            is_tree_modified = tree is not None and await trio.to_thread.run_sync(tree.is_modified)
            if is_tree_modified or {_read_stamp(entry.data), _read_stamp(path)} - {stamp, None}:
                detail = f"the input {name} was modified during the call; a function must copy it to change it"
                raise TaskFailed(INPUT_MODIFIED, detail, retryable=True)

    def locate_workspace(self, name: str) -> Path:
        """Return a workspace's directory. It may not exist, and can be evicted unless it is open."""
        return self._directory / (_WORKSPACE_PREFIX + name)

    @contextlib.asynccontextmanager
    async def open_workspace(self, name: str) -> AsyncIterator[Workspace]:
        """Yield a workspace, which has its earlier content unless it was evicted."""
        key = _WORKSPACE_PREFIX + name
        entry = self._entries.get(key)
        if entry is None or not entry.users:  # otherwise, it exists and cannot be evicted
            async with self._admitting:
                entry = self._entries.setdefault(key, _Entry(self._directory / key, 0))
                self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
                entry.directory.mkdir(exist_ok=True)
        self._use(key)
        try:
            yield Workspace(entry.directory, partial(self._measure_workspace, entry), partial(self._use, key))
        finally:
            self._release(entry)

    async def _measure_workspace(self, entry: _Entry) -> None:
        size_bytes = await trio.to_thread.run_sync(measure_directory, entry.directory)
        async with self._admitting:
            added_bytes = size_bytes - entry.size_bytes
            self.total_bytes += added_bytes
            entry.size_bytes = size_bytes
            try:
                if added_bytes > 0:
                    await self._make_room(1, kept_bytes=size_bytes)
            except (TaskDeferred, TaskFailed):  # a deferred task would download all of it again
                detail = f"the code's packages need more than {size_bytes:,} bytes, which exceeds this worker's free "
                detail += f"space or its --max-disk of {self.max_bytes:,}"
                raise TaskFailed(INPUT_TOO_LARGE, detail, retryable=True) from None

    async def count_other(self, added_bytes: int, *, size_bytes: int) -> bool:
        """Count the growth of a directory that cannot be evicted. Return False if there is no room for its new size."""
        self.total_bytes += added_bytes
        if added_bytes > 0:
            async with self._admitting:
                try:
                    await self._make_room(1, kept_bytes=size_bytes)
                except (TaskDeferred, TaskFailed):
                    return False
        return True

    async def evict(self, size_bytes: int) -> None:
        """Delete unused inputs until this many bytes have been freed, or none is left."""
        async with self._admitting:
            target_bytes = self.total_bytes - size_bytes
            await self._evict_while(lambda: self.total_bytes > target_bytes)

    async def discard(self, cids: set[Cid]) -> None:
        """Delete those of these inputs that are not in use."""
        async with self._admitting:
            for cid in cids & self._entries.keys():
                if not self._entries[cid].users:
                    await self._delete(cid)

    async def _acquire(self, ref: ContentRef) -> _Entry:
        parse_cid(ref.cid)
        self.check_size(ref.size_bytes)
        async with self._admitting:
            entry = self._entries.get(ref.cid)
            if entry is not None and entry.size_bytes != ref.size_bytes and not entry.users:
                await self._delete(ref.cid)
            if ref.cid not in self._entries:
                await self._make_room(ref.size_bytes)
                self._entries[ref.cid] = _Entry(self._directory / ref.cid, ref.size_bytes)
                self.total_bytes += ref.size_bytes
            entry = self._entries[ref.cid]
            if entry.size_bytes != ref.size_bytes:
                raise TaskDeferred("another task declares a different size for an input", retry_after_s=BUSY_WAIT_S)
            self._use(ref.cid)
            return entry

    async def _unpack(self, entry: _Entry, name: str, sender: str | None) -> Tree:
        """Return the intact tree of a verified archive."""
        async with entry.lock:
            entry.senders.add(sender)
            if entry.tree is not None and not await trio.to_thread.run_sync(entry.tree.is_modified):
                return entry.tree
            entry.tree = None
            await trio.to_thread.run_sync(delete_tree, entry.trees)
            path = entry.trees / name
            snapshot = earlier = None
            try:
                if is_file_archive(entry.data):
                    snapshot, earlier = await self._begin_snapshot(entry, path)
                else:
                    entry.tree_bytes = await trio.to_thread.run_sync(measure_tree, entry.data)
                await self._reserve_tree(entry)
                tree = entry.tree = await trio.to_thread.run_sync(Tree, entry.data, path, snapshot, earlier)
            except OSError:
                await trio.to_thread.run_sync(delete_tree, entry.trees)
                raise
            return tree

    async def _begin_snapshot(self, entry: _Entry, path: Path) -> tuple[Snapshot, Snapshot | None]:
        """Read a snapshot. If an earlier version's tree can be moved to a path, return that version too."""
        assert entry.file is not None  # noqa: S101 -- it has been verified
        leaves = entry.file.list_links()
        _, earlier = self._choose_donor(entry)
        snapshot = await trio.to_thread.run_sync(Snapshot, entry.data, leaves, earlier)
        entry.tree_bytes = snapshot.size_bytes
        self.check_size(entry.size_bytes + entry.tree_bytes)
        async with self._admitting:  # no task can open the donor meanwhile
            donor, earlier = self._choose_donor(entry)
            if donor is None or donor.tree is None or earlier is None:
                return snapshot, None
            old_path = donor.tree.path
            donor.tree = None
            donor.has_donated = True
            if self.holders is not None:
                await self.holders.vacate(donor.trees)
            is_moved = await trio.to_thread.run_sync(_move_tree, old_path, path, earlier, snapshot)
            entry.reserved_bytes += donor.reserved_bytes
            donor.reserved_bytes = 0
        return snapshot, earlier if is_moved else None

    def _choose_donor(self, entry: _Entry) -> tuple[_Entry, Snapshot] | tuple[None, None]:
        """Return the requester's unused snapshot that saves the most work, if it keeps more files than it loses.

        An entry that has donated its tree, and is needed again, takes none. Two programs would otherwise take turns.
        """
        if entry.file is None or entry.has_donated or None in entry.senders:
            return None, None
        busy = self._list_held(is_idle=False)
        best: tuple[_Entry, Snapshot] | tuple[None, None] = None, None
        best_bytes = 0
        for key, other in self._entries.items():
            snapshot = None if other.tree is None else other.tree.snapshot
            if snapshot is None or other.senders != entry.senders or other.users or key in busy:
                continue
            saved_bytes = 2 * snapshot.measure_kept(entry.file.leaves) - snapshot.size_bytes
            if saved_bytes > best_bytes and other.stamp == _read_stamp(other.data):
                best = other, snapshot
                best_bytes = saved_bytes
        return best

    async def _reserve_tree(self, entry: _Entry) -> None:
        self.check_size(entry.size_bytes + entry.tree_bytes)
        async with self._admitting:
            added_bytes = entry.tree_bytes - entry.reserved_bytes
            if added_bytes > 0:
                await self._make_room(added_bytes, kept_bytes=entry.size_bytes + entry.reserved_bytes)
            entry.reserved_bytes = entry.tree_bytes
            self.total_bytes += added_bytes

    def _use(self, key: str) -> None:
        self._entries.move_to_end(key)
        self._entries[key].users += 1
        get_usage().cached.add(key)

    def _release(self, entry: _Entry) -> None:
        entry.users -= 1
        with contextlib.suppress(OSError):
            os.utime(entry.directory)  # keeps the order of use across restarts

    async def _make_room(self, size_bytes: int, *, kept_bytes: int = 0) -> None:
        """Free space for an input, of which ``kept_bytes`` are on the disk already."""
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        if kept_bytes + size_bytes > measure_usable_space(self._directory) + self.total_bytes + self._result_bytes():
            detail = f"this worker's disk has no room for an input of {kept_bytes + size_bytes:,} bytes"
            raise TaskFailed(INPUT_TOO_LARGE, detail, retryable=True)

        def lacks_room() -> bool:
            allowed_bytes = self.max_bytes - self.total_bytes - self._result_bytes()
            return size_bytes > min(allowed_bytes, measure_usable_space(self._directory))

        if lacks_room() and self._result_bytes() > self.total_bytes:  # whichever takes more space goes first
            await self._evict_results()
        await self._evict_while(lambda: len(self._entries) >= MAX_ENTRIES or lacks_room())
        if lacks_room():
            await self._evict_results()
        if lacks_room():
            raise TaskDeferred("the worker's disk space is in use by other tasks", retry_after_s=BUSY_WAIT_S)

    async def _evict_while(self, is_needed: Callable[[], bool]) -> None:
        while is_needed() and (cid := self._choose_unused()):
            await self._delete(cid)

    def _choose_unused(self) -> Cid | None:
        """Return the next entry to evict. Those that cost an idle process its life come last."""
        busy = self._list_held(is_idle=False)
        for kept in (busy | self._list_held(is_idle=True), busy):
            for key, entry in self._entries.items():
                if not entry.users and key not in kept:
                    return key
        return None

    def _list_held(self, *, is_idle: bool) -> set[str]:
        paths = set() if self.holders is None else self.holders.list_held(is_idle=is_idle)
        return {path.relative_to(self._directory).parts[0] for path in paths}

    async def _delete(self, cid: Cid) -> None:
        if self.holders is not None:
            await self.holders.vacate(self._entries[cid].directory)
        await trio.to_thread.run_sync(_delete_entry, self._entries[cid].directory)
        entry = self._entries.pop(cid)
        self.total_bytes -= entry.size_bytes + entry.reserved_bytes


async def _prepare(entry: _Entry, source: RootSource, name: str, download: Download) -> Path:
    """Return the path to an intact input. Only one task at a time downloads it, and the next continues if it stops."""
    async with entry.lock:
        try:
            await _complete(entry, source, download)
            return _link(entry, name)
        except OSError:  # free a full disk, or undo what a function has done to the directory
            entry.file = None
            entry.tree = None
            await trio.to_thread.run_sync(delete_tree, entry.directory)
            raise


async def _complete(entry: _Entry, source: RootSource, download: Download) -> None:
    """Verify a file unless it is known to be intact, and download what it lacks."""
    if entry.stamp is not None and entry.stamp == _read_stamp(entry.data):
        return
    entry.stamp = None
    file = entry.file = BlockFile(entry.data, await list_leaves(source.ref, source.fetch_block))
    was_present = entry.data.exists()
    entry.directory.mkdir(parents=True, exist_ok=True)
    if was_present:
        entry.data.chmod(0o600)
    with entry.data.open("ab") as data:
        data.truncate(entry.size_bytes)
    if was_present:
        await file.check()
    if file.missing:
        await download(file, source)
    with entry.data.open("rb") as data:
        is_program = data.read(4).startswith(_PROGRAM_PREFIXES)
    entry.data.chmod(0o500 if is_program else 0o400)
    backdate(entry.data)
    entry.stamp = _read_stamp(entry.data)


def _move_tree(source: Path, target: Path, earlier: Snapshot, later: Snapshot) -> bool:
    """Move what two snapshots share to another path, and delete the rest. Return False if the tree is damaged."""
    try:
        earlier.prune(source, later)
        target.parent.mkdir(exist_ok=True)
        source.rename(target)
    except OSError:
        return False
    finally:
        delete_tree(source.parent)
    return True


def _delete_entry(directory: Path) -> None:
    """Rename a directory before deleting it, so that an interruption cannot leave a workspace that looks complete."""
    with contextlib.suppress(OSError):
        directory = directory.rename(directory.with_name(f"{_WORKSPACE_PREFIX}deleted-{os.urandom(8).hex()}"))
    delete_tree(directory)


def _link(entry: _Entry, name: str) -> Path:
    path = entry.directory / "names" / name
    if _read_stamp(path) != entry.stamp:
        path.parent.mkdir(exist_ok=True)
        path.unlink(missing_ok=True)
        path.hardlink_to(entry.data)
    return path


def _read_stamp(path: Path) -> _Stamp | None:
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_mtime_ns
