"""A worker whose files cannot grow. ``tests/acceptance/test_worker_faults.py`` uses a real file system."""

from __future__ import annotations

import contextlib
import resource
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio
from structlog.testing import capture_logs

from swarm.errors import ConfigurationError, StoreFull
from swarm.ipfs.blocks import BlockStore
from swarm.protocol.identity import open_identity
from swarm.worker.api.credentials import Membership, save_membership
from swarm.worker.disk_wait import retry_while_disk_is_full
from swarm.worker.outbox.journal import open_journal
from swarm.worker.outbox.storage import Storage
from swarm.worker.payments.earnings import Earnings
from swarm.worker.payments.voucher_store import open_voucher_store, read_unpaid
from tests.swarm.worker.payments.test_voucher_checks import ACCOUNT, REWARD, TASKS, grant


@contextlib.contextmanager
def full_disk() -> Iterator[None]:
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)


@pytest.fixture
def log_output():
    """Capture the log, which could not be written either."""
    with capture_logs() as entries:
        yield entries


def create_identity(directory: Path) -> None:
    with open_identity(directory):
        pass


def create_blocks(directory: Path) -> None:
    BlockStore(directory, max_bytes=None).close()


def create_membership(directory: Path) -> None:
    save_membership(directory, Membership(key_id="key", network_id="network"))


def create_databases(directory: Path) -> None:
    async def create() -> None:
        async with (
            open_journal(directory / "journal.db", clock=lambda: 0.0),
            open_voucher_store(directory / "vouchers.db", clock=lambda: 0.0),
        ):
            pass

    trio.run(create)


@pytest.mark.parametrize("create", [create_identity, create_blocks, create_membership, create_databases])
def test_startup_waits_for_space(tmp_path: Path, create, log_output) -> None:
    waits = []
    with contextlib.ExitStack() as disk:
        disk.enter_context(full_disk())

        def free_space(delay_s: float) -> None:
            waits.append(delay_s)
            if len(waits) == 2:
                disk.close()

        retry_while_disk_is_full(lambda: create(tmp_path), tmp_path, sleep=free_space)

    assert len(waits) == 2
    assert [entry["event"] for entry in log_output] == ["waiting_for_disk_space"]


def test_startup_does_not_wait_for_a_damaged_file(tmp_path: Path) -> None:
    (tmp_path / "journal.db").write_bytes(b"damaged" * 1000)
    with pytest.raises(ConfigurationError, match="cannot open the journal"):
        retry_while_disk_is_full(lambda: create_databases(tmp_path), tmp_path, sleep=pytest.fail)


async def test_eviction_without_space_keeps_the_blocks(tmp_path: Path, log_output) -> None:
    with contextlib.closing(BlockStore(tmp_path, max_bytes=None)) as blocks:
        storage = Storage(blocks, owed=list)
        ref = await storage.store(1, b"result")
        storage.release(1)
        with full_disk():
            await storage.evict()
        assert blocks.has(ref.cid)
        await storage.evict()
        assert not blocks.has(ref.cid)


async def test_reward_that_cannot_be_saved_raises_store_full(tmp_path: Path) -> None:
    path, task = tmp_path / "vouchers.db", TASKS[0]
    async with open_voucher_store(path, clock=lambda: 0.0) as store:
        earnings = Earnings(store, ACCOUNT, max_unpaid=16, seen=lambda _: None, trust=lambda _: None)
        with full_disk(), pytest.raises(StoreFull):
            await earnings.expect(grant(task), task.result)
        await earnings.expect(grant(task), task.result)
    assert read_unpaid(path) == [REWARD]
