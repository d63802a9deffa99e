"""A download of Python stays within the owner's limits, and outlasts a restart of the root."""

import contextlib
import gzip
import hashlib
import io
import os
import sys
import tarfile

import pytest
import trio

from swarm.apps.functions.watch import Limits, Watch
from swarm.apps.functions.worker.commands import Commands
from swarm.apps.functions.worker.python_downloads import PythonDownloads, list_downloadable
from swarm.errors import ApiUnreachable
from swarm.executors.base import TaskFailed
from swarm.installer.python import Build
from swarm.ipfs.blocks import BlockStore
from swarm.worker.inputs.service import open_cache
from swarm.worker.outbox.storage import Storage

MAX_DISK_BYTES = 1_000_000


class Root:
    """A root that serves one archive, and breaks off its first responses."""

    def __init__(self, filler_bytes: int, failures: int = 0) -> None:
        content = io.BytesIO()
        with tarfile.open(fileobj=content, mode="w") as archive:
            for name, data in {"bin/python3": b"#!/bin/sh\n", "filler": bytes(filler_bytes)}.items():
                member = tarfile.TarInfo(name)
                member.size = len(data)
                member.mode = 0o755
                archive.addfile(member, io.BytesIO(data))
        self.build = Build(hashlib.sha256(content.getvalue()).hexdigest(), {})
        self.archive = gzip.compress(content.getvalue())
        self.failures = failures
        self.counted: list[int] = []

    async def download(self, _path, receive, *, timeout_s):
        await receive(self.archive[:10])
        if self.failures:
            self.failures -= 1
            raise ApiUnreachable("https://root.example", "the connection was reset")
        await receive(self.archive[10:])

    def open_downloads(self) -> PythonDownloads:
        commands = Commands(os.environ, MAX_DISK_BYTES, None, self.counted.append, Watch(Limits(), None))
        return PythonDownloads({"3.12": self.build}, self, commands)


@pytest.fixture
def cache(tmp_path):
    with contextlib.closing(BlockStore(tmp_path / "blocks", max_bytes=None)) as blocks:
        yield open_cache(tmp_path, MAX_DISK_BYTES, blocks, Storage(blocks, owed=list))


@pytest.mark.slow
async def test_a_build_is_counted_and_downloaded_again_only_if_it_has_lost_files(cache):
    root = Root(600_000)
    async with cache.open_workspace("python") as workspace:
        python = await root.open_downloads().ensure("3.12", workspace)
        assert await root.open_downloads().ensure("3.12", workspace) == python
        assert sum(root.counted) == len(root.archive)
        assert 600_000 < cache.total_bytes < 700_000

        python.unlink()
        await root.open_downloads().ensure("3.12", workspace)
        assert python.read_text() == "#!/bin/sh\n"


async def test_a_build_may_not_exceed_the_disk_limit(cache):
    async with cache.open_workspace("python") as workspace:
        with pytest.raises(TaskFailed, match="--max-disk"):
            await Root(2 * MAX_DISK_BYTES).open_downloads().ensure("3.12", workspace)


async def test_a_root_that_stays_unreachable_fails_only_this_attempt(cache, autojump_clock):
    root = Root(0, failures=100)
    async with cache.open_workspace("python") as workspace:
        with pytest.raises(TaskFailed, match="from the root: the connection was reset") as failure:
            await root.open_downloads().ensure("3.12", workspace)
    assert failure.value.retryable
    assert trio.current_time() >= 30


@pytest.mark.skipif(sys.platform != "linux", reason="other systems may have no builds")
def test_the_owner_can_forbid_downloads():
    assert "3.11" in list_downloadable({})
    assert list_downloadable({"UV_PYTHON_DOWNLOADS": "never"}) == {}
