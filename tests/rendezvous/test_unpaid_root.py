"""Tests of a root that runs without payments."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from pathlib import Path

import aiohttp
import pytest
from aiohttp.test_utils import TestServer
from structlog.testing import capture_logs

from harness.ledger import ALICE, CID, NOOP, new_task
from rendezvous.apps.table import APPLICATIONS
from rendezvous.ledger.models.ops import Cancel, DoneItem, FailedItem, ProcessPoll, Submit
from rendezvous.root import open_root
from rendezvous.settings import RootSettings


async def exercise_root(data: Path) -> None:
    """Complete, fail, cancel and inspect tasks on an unpaid root."""
    settings = RootSettings(data=data, p2p=False, host_rate=0)
    async with open_root(settings, APPLICATIONS, stop=asyncio.Event()) as root:
        ledger = root.server.ledger
        tasks = tuple(new_task(max_attempts=1) for _ in range(3))
        await ledger.call(Submit(owner="owner", job="job", job_named=False, name=None, tasks=tasks))
        poll = await ledger.call(ProcessPoll(worker=ALICE, boot="boot", facts=NOOP, want=2, partial=True))
        done, failed = poll.granted
        await ledger.call(
            ProcessPoll(
                worker=ALICE,
                boot="boot",
                facts=NOOP,
                partial=True,
                done=(DoneItem(task=done.task.id, fence=done.fence, cid=CID, size_bytes=10),),
                failed=(FailedItem(task=failed.task.id, fence=failed.fence, reason="timeout"),),
            )
        )
        await ledger.call(Cancel(owner="owner", who="owner", tasks=tuple(task.id for task in tasks)))
        key = {"Authorization": f"Bearer {root.directory.operator_key()}"}
        async with TestServer(root.app) as server, aiohttp.ClientSession(headers=key) as session:
            for path in ("/v1/status", f"/v1/tasks/{failed.task.id}", "/v1/account", "/metrics"):
                async with session.get(server.make_url(path)) as response:
                    assert response.status == 200, await response.text()


@pytest.mark.slow
def test_unpaid_root_does_not_import_payment_modules(tmp_path: Path) -> None:
    program = (
        "import asyncio, pathlib, sys; from tests.rendezvous.test_unpaid_root import exercise_root\n"
        "asyncio.run(exercise_root(pathlib.Path(sys.argv[1])))\n"
        "print([name for name in sys.modules if "
        "name.startswith(('rendezvous.ledger.money', 'rendezvous.chain', 'web3'))])"
    )
    result = subprocess.run(
        [sys.executable, "-c", program, str(tmp_path / "data")], check=False, capture_output=True, text=True
    )

    assert result.stdout.splitlines()[-1:] == ["[]"], result.stderr


async def test_a_root_that_has_a_contract_warns_if_payments_are_off(tmp_path: Path) -> None:
    settings = RootSettings(data=tmp_path / "data", p2p=False)
    for has_contract in (False, True):
        with capture_logs() as logs:
            async with open_root(settings, APPLICATIONS, stop=asyncio.Event()) as root:
                root.directory.contract_file.touch(0o600)
        assert any(entry["event"] == "payments_off" for entry in logs) == has_contract
