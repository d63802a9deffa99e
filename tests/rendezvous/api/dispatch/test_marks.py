"""The exchange of signed marks in polls."""

from __future__ import annotations

import asyncio
import base64
from pathlib import Path

import pytest

from harness.api import running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.api.dispatch.marks import Marks
from rendezvous.ledger.backup import back_up
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.migrate import copy_sqlite


@pytest.mark.slow
async def test_only_a_mark_that_this_swarm_signed_reveals_a_rollback(tmp_path: Path) -> None:
    ledger, copy = tmp_path / "root" / "ledger.sqlite", tmp_path / "copy"
    async with running_api(tmp_path) as api:
        engine = open_engine(str(ledger))
        back_up(engine, copy)
        engine.dispose()
        alice = await api.worker("alice")
        await api.submit(api.operator)
        lost = (await alice.poll())["mark"]
        assert "mark" not in await alice.poll(mark=lost)
        _, foreign = Marks(api.server.ledger, bytes(32)).sign_latest()
    copy_sqlite(copy, ledger)

    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        await api.submit(api.operator, 3)
        raw = base64.urlsafe_b64decode(lost)
        altered = base64.urlsafe_b64encode(raw[:-1] + bytes([raw[-1] ^ 1])).decode()
        for invalid in (foreign, altered, lost[:-4], "é", "AAAA"):
            assert "era" not in await alice.poll(mark=invalid)

        reported = asyncio.Event()
        api.server.alerts.subscribe(lambda alert, _begins: reported.set() if alert.code == "ledger_went_back" else None)
        for _ in range(2):
            response = await alice.poll(mark=lost, want=1)
            assert (response["era"], "grants" in response) == (1, False)
        await asyncio.wait_for(reported.wait(), TEST_TIMEOUT_S)
        assert {alert.code for alert in api.server.alerts.active} == {"access_suspended", "ledger_went_back"}
