"""A snapshot of shared files takes over the tree of an earlier version."""

from __future__ import annotations

import io
import os
import random
from pathlib import Path

import pytest

from swarm.executors.base import TaskFailed
from swarm.ipfs.blocks import BlockStore
from swarm.ipfs.cid import LEAF_BYTES, raw_cid
from swarm.ipfs.file_archive import Action, Entry, Stored, build_leaves, list_cuts
from swarm.worker.inputs.trees import measure_directory
from swarm.worker.outbox.files import store_file
from swarm.worker.outbox.storage import Storage
from tests.swarm.worker.inputs.harness import Worker

#: The content of each file, or None for a directory.
Files = dict[str, bytes | None]
FILES: Files = {f"/data/{number:02}": bytes([number]) * 10 for number in range(20)}


def store(path: str, data: bytes | None, modified_ns: int = 1) -> Stored:
    if data is None:
        return Stored(Entry(os.fsencode(path), Action.DIRECTORY), path)
    return Stored(Entry(os.fsencode(path), Action.FILE, len(data), 0o444, modified_ns), io.BytesIO(data))


def pack(files: Files) -> list[bytes]:
    return [leaf for item in sorted(files.items()) for leaf in build_leaves([store(*item)])]


def read(tree: Path) -> Files:
    return {f"/{path.relative_to(tree)}": None if path.is_dir() else path.read_bytes() for path in tree.rglob("*")}


def add_parents(files: Files) -> Files:
    return {str(parent): None for path in files for parent in Path(path).parents[:-1]} | files


def identify(tree: Path) -> tuple[int, int]:
    status = (tree / "data/19").stat()
    return status.st_ino, status.st_ctime_ns


class Sandboxes:
    def __init__(self) -> None:
        self.idle: set[Path] = set()
        self.busy: set[Path] = set()

    def list_held(self, *, is_idle: bool) -> set[Path]:
        return self.idle if is_idle else self.busy

    async def vacate(self, directory: Path) -> None:
        self.idle = {path for path in self.idle if not path.is_relative_to(directory)}


@pytest.mark.parametrize("seed", range(3))
async def test_random_edits_give_exact_trees_and_keep_the_other_files(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    worker = Worker(tmp_path)
    files = dict(FILES)
    identities = set()
    for step in range(15):
        for _ in range(2):
            path = "/data/" + "/".join(rng.choices("ab", k=rng.randint(1, 3)))
            files = {one: data for one, data in files.items() if not f"{one}/".startswith(f"{path}/")}
            files = {one: data for one, data in files.items() if data is None or not path.startswith(f"{one}/")}
            files |= rng.choice([{}, {path: None}, {path: rng.randbytes(rng.choice([0, 5000]))}])
        leaves = pack(files | {"/data/step": bytes([step])})
        index = rng.randrange(len(leaves))
        leaves[index : index + 1] = leaves[index][:7], leaves[index][7:]  # an entry may span leaves
        async with worker.open_snapshot(leaves) as tree:
            assert read(tree) == add_parents(files | {"/data/step": bytes([step])})
            identities.add(identify(tree))
        archives = sum(path.stat().st_size for path in tmp_path.glob("*/data"))  # noqa: ASYNC240
        assert worker.cache.total_bytes == archives + measure_files(tree)
    assert len(identities) <= 5  # only a new cut through that file replaces it


def measure_files(tree: Path) -> int:
    return 4096 + sum(4096 * (1 + len(data or b"") // 4096) for data in read(tree).values())


async def test_tree_is_taken_only_from_idle_sandboxes_of_the_same_requester(tmp_path: Path) -> None:
    worker = Worker(tmp_path)
    sandboxes = worker.cache.holders = Sandboxes()
    versions = [FILES | {"/data/00": bytes([number])} for number in range(5)]
    async with worker.open_snapshot(pack(versions[0])) as first:
        identity = identify(first)
        async with worker.open_snapshot(pack(versions[1])) as second:
            sandboxes.busy = {first, second}
    async with worker.open_snapshot(pack(versions[2])) as third:
        sandboxes.busy = {second, third}
        sandboxes.idle = {first}
    async with worker.open_snapshot(pack(versions[3]), "bob"):
        assert (read(first), identify(first), sandboxes.idle) == (add_parents(versions[0]), identity, {first})
    async with worker.open_snapshot(pack(versions[4])) as last:
        assert (read(last), identify(last), sandboxes.idle) == (add_parents(versions[4]), identity, set())
    async with worker.open_snapshot(pack(versions[0])) as again:
        assert (read(again), read(last)) == (add_parents(versions[0]), add_parents(versions[4]))


async def test_damaged_tree_is_not_taken(tmp_path: Path) -> None:
    worker = Worker(tmp_path)
    async with worker.open_snapshot(pack(FILES)) as tree:
        (tree / "data/00").unlink()
        (tree / "data/01").unlink()
    async with worker.open_snapshot(pack(FILES | {"/data/00": b"new"})) as tree:
        assert read(tree) == add_parents(FILES | {"/data/00": b"new"})


async def test_growing_snapshot_must_fit_the_disk_limit(tmp_path: Path) -> None:
    worker = Worker(tmp_path, max_bytes=30 * 4096)
    async with worker.open_snapshot(pack(FILES)):
        pass
    with pytest.raises(TaskFailed, match="input_too_large"):
        async with worker.open_snapshot(pack(FILES | {f"/more/{number}": b"" for number in range(10)})):
            pass
    assert measure_directory(next(tmp_path.glob("*/trees/files"))) < worker.cache.total_bytes <= 30 * 4096  # noqa: ASYNC240


async def test_archive_with_a_repeated_path_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(TaskFailed, match="File exists"):
        async with Worker(tmp_path).open_snapshot(pack(FILES) + pack({"/data/00": b"other"})):
            pass


async def test_worker_does_not_download_the_large_files_that_it_has_returned(tmp_path: Path) -> None:
    rng = random.Random(1)
    files = {"/a": rng.randbytes(600_000), "/b": b"small", "/c": rng.randbytes(5 * LEAF_BYTES + 1)}
    changes = tmp_path / "changes"
    with changes.open("wb") as archive:
        for path, data in files.items():
            store(path, data, modified_ns=0).write_to(archive)
    blocks = BlockStore(tmp_path / "blocks", max_bytes=None, sync=False)
    ref = await store_file(Storage(blocks, owed=tuple), 1, changes, cuts=list_cuts(changes))
    assert blocks.read(ref.cid) == changes.read_bytes()

    worker = Worker(tmp_path / "cache")
    worker.results = blocks.get_many(list(blocks.cids()))
    leaves = list(build_leaves(store(*item) for item in files.items()))
    async with worker.open_snapshot(leaves) as tree:
        assert read(tree) == files
    assert sum(len(leaf) for leaf in leaves if raw_cid(leaf) in worker.sent) < 200
    blocks.close()
