"""Tests for the unpaid fetches in ``swarm-worker wallet``."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from swarm.cli.worker.money import wallet
from swarm.ipfs.cid import raw_cid
from swarm.protocol.identity import load_identity
from swarm.worker.payments.voucher_checks import Expected
from swarm.worker.payments.voucher_store import VOUCHERS_FILE, open_voucher_store


async def test_wallet_counts_each_result_without_a_voucher(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    load_identity(tmp_path)
    async with open_voucher_store(tmp_path / VOUCHERS_FILE, clock=time.time) as store:
        for task, generation in (("tea", 1), ("tea", 2), ("coffee", 1)):  # the first result was reported twice
            await store.expect(task, generation, Expected(result=raw_cid(task.encode()), reward_wei=10**9))
        wallet.main(["--data", str(tmp_path)], standalone_mode=False)
    assert "awaiting  vouchers for 2 results worth 0.000000002 eth" in capsys.readouterr().out
