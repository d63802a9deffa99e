"""What remains in a data directory after ``swarm-worker uninstall``."""

from __future__ import annotations

import os
import time
from contextlib import chdir, closing
from pathlib import Path

import pytest
import trio

from swarm.content.manifest import ContentRef, Manifest, UrlOutcome, encode_manifest
from swarm.errors import DirectoryLocked
from swarm.ipfs.blocks import BlockStore
from swarm.ipfs.cid import raw_cid
from swarm.protocol.identity import lock_directory, open_identity
from swarm.worker.caches import delete_caches
from swarm.worker.metering import measure_files
from swarm.worker.outbox.journal import open_journal
from swarm.worker.outbox.records import JournalRecord, State

TASK = "0192a000-0000-7000-8000-000000000001"
UNDELIVERED = b"a result that the root lacks"


@pytest.fixture
def data(tmp_path: Path) -> Path:
    """Return a data directory with a read-only input, and a delivered and an undelivered result."""
    with open_identity(tmp_path):
        (tmp_path / "vouchers.json").write_text("{}")
    tree = tmp_path / "inputs/code/trees"
    tree.mkdir(parents=True)
    (tree / "model.bin").write_bytes(bytes(1_000_000))
    tree.chmod(0o500)
    with closing(BlockStore(tmp_path / "blocks", max_bytes=None)) as blocks:
        for content in (os.urandom(1_000_000), UNDELIVERED):
            blocks.put(raw_cid(content), content)
    return tmp_path


def test_only_keys_and_vouchers_remain(data: Path) -> None:
    files = {path.name for path in data.iterdir() if path.is_file()}
    delete_caches(data)
    assert {path.name for path in data.iterdir()} == files >= {"eth.key", "peer.key", "vouchers.json"}


def test_checkpoints_are_deleted_whatever_a_call_has_left(data: Path) -> None:
    files = data / "checkpoints/one/files"
    files.mkdir(parents=True)
    (files / "link").symlink_to(data)
    with chdir(files):
        for _ in range(1200):  # beyond the limits on both recursion and paths
            os.mkdir("deep")
            os.chdir("deep")
    with pytest.raises(OSError, match="too long"):
        measure_files(files)
    files.chmod(0)

    delete_caches(data)
    assert not (data / "checkpoints").exists()
    assert (data / "eth.key").exists()


def test_undelivered_result_remains(data: Path) -> None:
    async def record_result() -> None:
        ref = ContentRef(cid=raw_cid(UNDELIVERED), size_bytes=len(UNDELIVERED))
        outcomes = (UrlOutcome("", attachments=(ref,)),)
        manifest = encode_manifest(Manifest(task=TASK, worker="0x" + "1" * 40, kind="noop", outcomes=outcomes))
        async with open_journal(data / "journal.db", clock=time.time) as journal:
            await journal.put(JournalRecord(task=TASK, fence=1, state=State.STORED, manifest=manifest))

    trio.run(record_result)
    for _ in range(2):  # the journal must keep its record too
        delete_caches(data)

    assert sum(path.stat().st_size for path in data.rglob("*")) < 500_000
    with closing(BlockStore(data / "blocks", max_bytes=None)) as blocks:
        assert blocks.get(raw_cid(UNDELIVERED)) == UNDELIVERED


def test_running_worker_keeps_its_caches(data: Path) -> None:
    with lock_directory(data), pytest.raises(DirectoryLocked):
        delete_caches(data)
    assert (data / "inputs/code/trees/model.bin").exists()
    delete_caches(data)
