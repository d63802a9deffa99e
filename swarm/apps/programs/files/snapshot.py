"""The upload of all shared files as one input.

The archive is cut into *runs* of files, at places that depend only on their paths and sizes, and each run has its own
blocks. A changed file therefore changes few blocks. The CIDs of each run are cached under its files' stamps, so a file
is read only if its run has changed, or the root lacks its block.
"""

from __future__ import annotations

import functools
import hashlib
import marshal
import os
import time
import zlib
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

import msgspec
from blake3 import blake3

from swarm.apps.functions.privacy.known import MAX_TEXT_BYTES, list_secrets
from swarm.apps.functions.privacy.listing import Stamp, check_files
from swarm.apps.programs.files.uploads import upload_leaves
from swarm.content.manifest import ContentRef
from swarm.errors import ConfigurationError
from swarm.ipfs.cid import LEAF_BYTES, Link, raw_cid
from swarm.ipfs.file_archive import Stored, build_leaves
from swarm.ipfs.trees import MAX_INPUT_BYTES
from swarm.model import Cid, JobId
from swarm.system.downloads.indexes import get_cache_file, read_cache_file, write_cache_file
from swarm.system.platform.files import list_shared_mappings
from swarm.system.text.sizes import format_bytes

if TYPE_CHECKING:
    from swarm.client.client import Client

#: The average size of a run. It doubles until there are no more than ``_MAX_RUNS``, because each block has a cost.
_MIN_RUN_BYTES: Final = 32 * 1024
_MAX_RUNS: Final = 2000
_HEADER_BYTES: Final = 100
#: It changes with ``_Blocks``, with the search for secrets, and with the way in which runs are cut into leaves.
_CACHE_FORMAT: Final = 4
#: A file could change again within the resolution of its times, which is coarse if they are whole seconds.
_FINE_TICK_NS: Final = 20_000_000
_COARSE_TICK_NS: Final = 2_000_000_000

_Run = list[tuple[str, Stamp]]
#: Gets an activity, the bytes that are done, and their total.
Report = Callable[[str, int, int], None]


class _Leaf(msgspec.Struct, array_like=True):
    """A block, with a checksum that is faster to verify than its CID."""

    cid: Cid
    size_bytes: int
    checksum: str


class _Blocks(msgspec.Struct, array_like=True):
    """A run's leaves, and the reason for each file that stays behind, by its index."""

    leaves: list[_Leaf]
    withheld: dict[int, str]


class Snapshot:
    """The archive of a listing. It is never stored.

    Attributes:
        withheld: The reason for each file that stays behind because of its content.

    Raises:
        ConfigurationError: The files are too large.
        OSError: One has changed since it was listed.
    """

    def __init__(self, roots: Sequence[str], stamps: Mapping[str, Stamp], report: Report) -> None:
        total_bytes = sum(stamp.size_bytes for stamp in stamps.values())
        check_size(total_bytes)
        self.withheld: Final[dict[str, str]] = {}
        self._runs: Final[list[tuple[_Run, _Blocks]]] = []
        file = get_cache_file("snapshots", [_CACHE_FORMAT, *roots])
        cached = read_cache_file(file, dict[str, _Blocks]) or {}
        current = {}
        done_bytes = 0
        known = list_secrets()
        mapped = list_shared_mappings()
        for run in _cut(stamps, total_bytes):
            key = _digest_run(run, known)
            is_cacheable = key in cached or all(is_settled(stamp) and path not in mapped for path, stamp in run)
            blocks = cached.get(key) or _read_blocks(run, check_files(dict(run), roots, known))
            if is_cacheable:
                current[key] = blocks
            self._runs.append((run, blocks))
            self.withheld.update((run[index][0], reason) for index, reason in blocks.withheld.items())
            done_bytes += sum(leaf.size_bytes for leaf in blocks.leaves)
            report("Reading", done_bytes, total_bytes)
        check_size(done_bytes)
        if current != cached:
            write_cache_file(file, current)

    def upload(self, client: Client, job: JobId, report: Report) -> ContentRef:
        """Send the blocks that the root lacks."""
        leaves = [Link(leaf.cid, leaf.size_bytes) for _, blocks in self._runs for leaf in blocks.leaves]
        if not leaves:
            return client.upload_input(job, b"")
        return upload_leaves(client, job, leaves, self._read_missing, functools.partial(report, "Sending"))

    def _read_missing(self, missing: set[Cid]) -> Iterator[tuple[Cid, bytes]]:
        for run, blocks in self._runs:
            if missing.isdisjoint(leaf.cid for leaf in blocks.leaves):
                continue
            for leaf, data in zip(blocks.leaves, _read_leaves(run, blocks.withheld), strict=True):
                if leaf.cid in missing:
                    if blake3(data).hexdigest() != leaf.checksum:
                        raise OSError(f"{run[-1][0]} or a file beside it changed while it was being sent")
                    missing.remove(leaf.cid)
                    yield leaf.cid, data


def check_size(size_bytes: int) -> None:
    if size_bytes > MAX_INPUT_BYTES:
        raise ConfigurationError(
            f"the shared files take {format_bytes(size_bytes)}, and the limit is {format_bytes(MAX_INPUT_BYTES)}",
            hint="name only what calls need, or ask the workers' owners to --grant a copy of the data",
        )


def is_settled(stamp: Stamp) -> bool:
    """Return whether the next change of a file is sure to change its stamp."""
    return time.time_ns() - stamp.changed_ns > (_FINE_TICK_NS if stamp.changed_ns % 10**7 else _COARSE_TICK_NS)


def _cut(stamps: Mapping[str, Stamp], total_bytes: int) -> Iterator[_Run]:
    run_bytes = _MIN_RUN_BYTES
    while run_bytes < LEAF_BYTES and run_bytes * _MAX_RUNS < total_bytes + len(stamps) * _HEADER_BYTES:
        run_bytes *= 2
    run: _Run = []
    for path, stamp in sorted(stamps.items()):
        if run and stamp.size_bytes >= run_bytes:
            yield run
            run = []
        run.append((path, stamp))
        if zlib.crc32(os.fsencode(path)) % run_bytes < stamp.size_bytes + _HEADER_BYTES:
            yield run
            run = []
    if run:
        yield run


def _digest_run(run: _Run, known: Mapping[bytes, str]) -> str:
    """Return a run's key in the cache. A small file is searched again if the known secrets have changed."""
    is_searched = any(0 < stamp.size_bytes <= MAX_TEXT_BYTES for _, stamp in run)
    secrets = sorted(known) if is_searched else []
    return hashlib.sha256(marshal.dumps([secrets, *((path, *stamp) for path, stamp in run)], 2)).hexdigest()


def _read_blocks(run: _Run, withheld: Mapping[str, str]) -> _Blocks:
    by_index = {index: withheld[path] for index, (path, _) in enumerate(run) if path in withheld}
    leaves = [_Leaf(raw_cid(data), len(data), blake3(data).hexdigest()) for data in _read_leaves(run, by_index)]
    return _Blocks(leaves, by_index)


def _read_leaves(run: _Run, withheld: Collection[int]) -> Iterator[bytes]:
    """Yield a run's part of the archive. A large file keeps its leaves if only its name or time changes."""
    sent = (file for index, file in enumerate(run) if index not in withheld)
    return build_leaves(Stored(stamp.build_entry(path), path) for path, stamp in sent)
