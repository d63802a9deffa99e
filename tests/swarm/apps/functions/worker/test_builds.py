"""The owner's limits on builds."""

import contextlib
import os
import sys
from types import SimpleNamespace

import msgspec
import psutil
import pytest
import trio

from swarm.apps.functions.watch import Limits, Watch
from swarm.apps.functions.worker.commands import Commands
from swarm.apps.functions.worker.environments import FAILURE_TTL_S, Environments
from swarm.apps.functions.worker.pythons import BASE_PYTHON
from swarm.content.environment import OWN_PYTHON, PYTHONS
from swarm.executors.base import TaskFailed
from swarm.ipfs.blocks import BlockStore
from swarm.system.platform.resources import choose_cpus
from swarm.worker.inputs.cache import InputCache
from swarm.worker.inputs.service import open_cache
from swarm.worker.inputs.trees import forget_size, record_size
from swarm.worker.outbox.storage import Storage


@pytest.fixture
def cache(tmp_path):
    with contextlib.closing(BlockStore(tmp_path / "blocks", max_bytes=None)) as blocks:
        yield open_cache(tmp_path, 1_000_000, blocks, Storage(blocks, owed=list))


async def test_build_is_killed_at_the_memory_limit(cache):
    watch = Watch(Limits(memory_bytes=1), SimpleNamespace(size=1, list_idle=list, list_busy=dict))
    async with trio.open_nursery() as nursery, cache.open_workspace("build") as workspace:
        nursery.start_soon(watch.run)
        with pytest.raises(TaskFailed, match="--max-memory"):
            await Commands(os.environ, 10**9, None, print, watch).run(["sleep", "20"], workspace)
        nursery.cancel_scope.cancel()


async def test_launcher_runs_while_its_workspace_is_measured(tmp_path, monkeypatch):
    monkeypatch.setattr("swarm.apps.functions.worker.commands.MEASURE_INTERVAL_S", 0)
    watch = Watch(Limits(), None)

    async def measure():
        for build in watch.list_builds().values():
            with contextlib.suppress(psutil.NoSuchProcess):
                assert psutil.Process(build.launched_pid).status() != psutil.STATUS_STOPPED

    workspace = SimpleNamespace(path=tmp_path, measure=measure)
    assert await Commands(os.environ, 10**9, None, print, watch).run(["true"], workspace) == (0, "")


async def test_python_is_downloaded_again_when_the_disk_has_room(cache, mock_clock):
    async def download(_command, workspace, **_variables):
        (workspace.path / "file").write_bytes(bytes(600_000))
        await workspace.measure()
        return 0, msgspec.json.encode(BASE_PYTHON).decode()

    version = min(set(PYTHONS) - {OWN_PYTHON})
    async with trio.open_nursery() as nursery:
        environments = Environments(cache, SimpleNamespace(variables={}, run=download), pytest.fail, nursery.start_soon)
        async with cache.open_workspace("busy") as busy:
            await download([], busy)
            with pytest.raises(TaskFailed, match="--max-disk"):
                await environments.find_python(version)
        mock_clock.jump(FAILURE_TTL_S + 1)
        assert await environments.find_python(version) == BASE_PYTHON


@pytest.mark.parametrize("is_finished", [True, False])
async def test_a_restarted_worker_counts_its_workspaces(cache, is_finished):
    async with cache.open_workspace("build") as workspace:
        record_size(workspace.path)
        forget_size(workspace.path)
        (workspace.path / "file").write_bytes(bytes(600_000))
        if is_finished:
            record_size(workspace.path)

    restarted = InputCache(workspace.path.parent, max_bytes=10**6, result_bytes=int, evict_results=pytest.fail)

    assert 600_000 <= restarted.total_bytes < 700_000


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has CPU affinity")
def test_workers_are_spread_over_the_processors(monkeypatch):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _pid: set(range(5)))
    assert [choose_cpus(2, seed) for seed in range(3)] == [{3, 4}, {1, 2}, {3, 4}]
    assert choose_cpus(8, 1) == set(range(5))
