"""The packages that a caller sends as they are installed, such as a conda environment.

Their links may point anywhere. The worker therefore creates those last, and then never opens a path below the tree.
"""

from __future__ import annotations

import contextlib
import gzip
import hashlib
import os
import zlib
from collections.abc import AsyncIterator, Callable
from pathlib import Path, PurePosixPath
from typing import Final
from weakref import WeakValueDictionary

import attrs
import structlog
import trio

from swarm.apps.functions.worker.commands import MEASURE_STEP, build_error
from swarm.content.call_reports import INPUT_TOO_LARGE
from swarm.content.installed import Entry, Installation, Kind, Stream, read_entries
from swarm.content.manifest import ContentRef
from swarm.errors import MalformedInput
from swarm.executors.base import TaskFailed, Tools
from swarm.ipfs.file_archive import PIECE_BYTES
from swarm.ipfs.trees import measure_member
from swarm.model import Reason
from swarm.system.files.disk_full import is_out_of_space
from swarm.system.process.inventory import has_lost_files, record_files
from swarm.worker.inputs.cache import InputCache, Workspace

_ARCHIVE_NAME: Final = "installed"
_MARKER_FILE: Final = "complete"
#: The limit on the paths of links and directories, which stay in the worker's own memory until the end.
_MAX_REMEMBERED_BYTES: Final = 32_000_000
_OBJECT_BYTES: Final = 100

log = structlog.get_logger()


@attrs.frozen
class Unpacked:
    """A caller's installation, and the directory that stands for the root of its paths, if it has an archive."""

    installation: Installation
    tree: Path | None = None

    def list_mounts(self) -> list[tuple[Path, PurePosixPath]]:
        return [(Path(f"{self.tree}{path}"), PurePosixPath(path)) for path in self.installation.mounts]


class InstalledPackages:
    """The unpacked archives in a worker's cache. Each belongs to one requester, and serves all of their jobs."""

    def __init__(self, cache: InputCache) -> None:
        self._cache: Final = cache
        self._locks: Final[WeakValueDictionary[str, trio.Lock]] = WeakValueDictionary()
        self._checked: Final[set[str]] = set()

    @contextlib.asynccontextmanager
    async def open(
        self, installation: Installation, archive: ContentRef | None, sender: str, tools: Tools
    ) -> AsyncIterator[Unpacked]:
        """Yield an installation's files, which are not evicted during the context.

        Raises:
            TaskFailed: The archive is invalid, or does not fit.
            TaskDeferred: It cannot be downloaded at present.
        """
        if archive is None:
            if installation.mounts:
                raise TaskFailed(Reason.BAD_SPEC, "the call lacks the archive of its installed packages")
            yield Unpacked(installation)
            return
        self._cache.check_size(archive.size_bytes + installation.size_bytes)
        key = repr((sender, archive.cid, installation.mounts))  # only these mounts are checked
        name = "installed-" + hashlib.sha256(key.encode()).hexdigest()[:32]
        async with self._cache.open_workspace(name) as workspace:
            marker = workspace.path / _MARKER_FILE
            unpacked = Unpacked(installation, workspace.path / "tree")
            async with self._locks.setdefault(name, trio.Lock()):
                if name not in self._checked and await trio.to_thread.run_sync(has_lost_files, workspace.path):
                    marker.unlink(missing_ok=True)
                self._checked.add(name)
                if not marker.exists():
                    async with tools.open_input(archive, _ARCHIVE_NAME) as file:
                        await self._fill(workspace, file, unpacked)
                    marker.touch()
                    await trio.to_thread.run_sync(record_files, workspace.path)
            yield unpacked

    async def _fill(self, workspace: Workspace, archive: Path, unpacked: Unpacked) -> None:
        started_at = trio.current_time()
        step_bytes = MEASURE_STEP * self._cache.max_bytes
        measured_bytes = 0

        def reserve(total_bytes: int) -> None:
            nonlocal measured_bytes
            trio.from_thread.check_cancelled()
            if total_bytes > measured_bytes + step_bytes:
                measured_bytes = total_bytes
                trio.from_thread.run(workspace.measure)

        await workspace.clear()
        try:
            await trio.to_thread.run_sync(unpack, archive, unpacked, reserve)
            await workspace.measure()
        except BaseException as exc:
            with trio.CancelScope(shield=True):
                await workspace.clear()
            if isinstance(exc, OSError) and is_out_of_space(exc):
                detail = "this worker's disk has no room for the installed packages"
                raise TaskFailed(INPUT_TOO_LARGE, detail, retryable=True) from exc
            if isinstance(exc, MalformedInput | OSError | EOFError | zlib.error):
                cause = getattr(exc, "strerror", None) or exc
                raise build_error(f"the installed packages cannot be unpacked: {cause}") from exc
            raise
        log.info("packages_unpacked", took_s=round(trio.current_time() - started_at, 1))


def unpack(archive: Path, unpacked: Unpacked, reserve: Callable[[int], None]) -> None:
    """Create a tree. ``reserve`` gets the total size before each file is written.

    Raises:
        MalformedInput: The archive is invalid, or larger than its installation says.
        OSError: It repeats a path, or the tree cannot be written.
    """
    assert unpacked.tree is not None  # noqa: S101 -- there is an archive
    top = os.fsencode(unpacked.tree)
    tree = _Tree(top)
    # A link can then replace neither a mount, nor a parent of any other entry.
    for mount in unpacked.installation.mounts:
        tree.create_directory(os.fsencode(mount))
    total_bytes = 0
    with gzip.open(archive) as stream:
        for entry in read_entries(stream):
            total_bytes += measure_member(entry.size_bytes + len(entry.target))
            if total_bytes > unpacked.installation.size_bytes:
                raise MalformedInput("they are larger than declared")
            reserve(total_bytes + tree.directory_bytes)
            tree.create_directory(entry.path if entry.kind is Kind.DIRECTORY else os.path.dirname(entry.path))
            if entry.kind is Kind.FILE:
                _write_file(stream, entry, top + entry.path)
            elif entry.kind is Kind.LINK:
                tree.add_link(entry)
    tree.create_links()


class _Tree:
    """The directories and links of a tree that is being unpacked."""

    def __init__(self, top: bytes) -> None:
        os.mkdir(top)
        self._top: Final = top
        self._directories: Final = {b"/"}
        self._links: Final[list[Entry]] = []
        self._remembered_bytes = 0

    @property
    def directory_bytes(self) -> int:
        return len(self._directories) * measure_member(0)

    def create_directory(self, path: bytes) -> None:
        if path not in self._directories:
            self._remember(len(path))
            self.create_directory(os.path.dirname(path))
            os.mkdir(self._top + path)
            self._directories.add(path)

    def add_link(self, entry: Entry) -> None:
        self._remember(len(entry.path) + len(entry.target))
        self._links.append(entry)

    def create_links(self) -> None:
        for entry in self._links:
            os.symlink(entry.target, self._top + entry.path)

    def _remember(self, size_bytes: int) -> None:
        self._remembered_bytes += size_bytes + _OBJECT_BYTES
        if self._remembered_bytes > _MAX_REMEMBERED_BYTES:
            raise MalformedInput("there are too many links and directories")


def _write_file(stream: Stream, entry: Entry, path: bytes) -> None:
    with open(path, "xb") as file:
        while (remaining_bytes := entry.size_bytes - file.tell()) > 0:
            if not file.write(stream.read(min(remaining_bytes, PIECE_BYTES))):
                raise MalformedInput("a file is incomplete")
    os.chmod(path, 0o755 if entry.is_executable else 0o644)
    os.utime(path, ns=(entry.modified_ns, entry.modified_ns))
