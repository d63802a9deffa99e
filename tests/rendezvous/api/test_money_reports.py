"""Tests for the payment totals that the API server keeps in memory."""

from __future__ import annotations

import contextlib
from pathlib import Path

import attrs
import psycopg

from rendezvous.ledger.models.ops import Probe
from swarm.errors import LedgerUnavailable
from swarm.wire.payments import EarningsView, EthereumSettings
from tests.rendezvous.api_harness import running_api

PAYER, ALICE, BOB = ("0x" + digit * 40 for digit in "123")
PAY = """
    INSERT INTO intents (n, slot, key, kind, sender, amount_wei, payee, state, tries, delays, created_at)
    VALUES (1, 'settle', 'key', 'complete', %s, '7', %s, 'queued', 0, 0, 0)
"""
END_SESSIONS = """
    SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity
    WHERE datname = current_database() AND pid <> pg_backend_pid()
"""


async def test_totals_forget_a_commit_that_a_database_failure_undid(tmp_path: Path, postgres_database: str) -> None:
    async with running_api(tmp_path, ledger=postgres_database) as api:
        server = api.server
        ethereum = EthereumSettings(network="test", chain_id=1, contract=PAYER, payer=PAYER)
        server.publisher.charter = attrs.evolve(server.publisher.charter, ethereum=ethereum)
        with psycopg.connect(postgres_database, autocommit=True) as database:
            database.execute(PAY, [PAYER, ALICE])
            assert (await server.money.read_earnings([ALICE]))[ALICE].pending_wei == "7"
            database.execute("DELETE FROM intents")
            database.execute(END_SESSIONS)
            database.execute(PAY, [PAYER, BOB])
        with contextlib.suppress(LedgerUnavailable):  # the writer may not have noticed the failure yet
            await server.ledger.call(Probe())
        await server.ledger.call(Probe())

        assert await server.money.read_earnings([ALICE, BOB]) == {
            ALICE: EarningsView(paid_wei="0", pending_wei="0", rewards=0),
            BOB: EarningsView(paid_wei="0", pending_wei="7", rewards=1),
        }
