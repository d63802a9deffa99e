"""Tests for the payment totals that the API server keeps in memory."""

from __future__ import annotations

import contextlib
from pathlib import Path

import attrs
import psycopg
import pytest

from harness.api import running_api
from rendezvous.ledger.models.ops import Probe
from rendezvous.ledger.money.tally import MAX_BACKLOG
from swarm.errors import LedgerUnavailable
from swarm.wire.payments import EarningsView, EthereumSettings

PAYER, ALICE, BOB = ("0x" + digit * 40 for digit in "123")
PAY = """
    INSERT INTO intents (n, slot, key, kind, sender, amount_wei, payee, state, tries, delays, created_at)
    VALUES (1, 'settle', 'key', 'complete', %s, '7', %s, 'queued', 0, 0, 0)
"""
#: These take the payer, the payee and the number of rewards, of 7 wei each.
PAY_INDIVIDUALLY = """
    INSERT INTO intents (n, slot, key, kind, sender, amount_wei, payee, state, tries, delays, created_at)
    SELECT n, 'settle', n, 'complete', %s, '7', %s, 'queued', 0, 0, 0 FROM generate_series(1, %s::int) n
"""
PAY_BY_CHANNEL = """
    INSERT INTO channels (payer, payee, accepted, owed_wei, tasks_root, target_wei, fundings, locked_wei, settled_wei,
        covered, paid)
    SELECT %s, %s, n, 7 * n, '', '0', 0, '0', '0', 0, 0 FROM (SELECT %s::int AS n) rewards
"""
ADD_PAYER = """
    INSERT INTO senders (address, chain_id, contract, epoch, holder, held_until, next_nonce, anchor_number, anchor_hash,
        since_number, since_balance_wei)
    VALUES (%s, 1, %s, 1, '', 0, 0, 0, '', 0, '0')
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


@pytest.mark.parametrize("pay", [PAY_INDIVIDUALLY, PAY_BY_CHANNEL], ids=["intents", "vouchers"])
async def test_recount_is_skipped_by_callers_that_do_not_wait(tmp_path: Path, postgres_database: str, pay: str) -> None:
    async with running_api(tmp_path, ledger=postgres_database) as api:
        money, publisher = api.server.money, api.server.publisher
        ethereum = EthereumSettings(network="test", chain_id=1, contract=PAYER, payer=PAYER)
        publisher.charter = attrs.evolve(publisher.charter, ethereum=ethereum)
        assert (await money.read_totals(wait=False)).owed_wei == 0
        with psycopg.connect(postgres_database, autocommit=True) as database:
            database.execute(pay, [PAYER, ALICE, MAX_BACKLOG + 1])

        await money.read_costs([], is_fresh=True, wait=False)
        assert (await money.read_totals(wait=False), await money.read_earnings([ALICE], wait=False)) == (None, {})

        totals = await money.read_totals()
        assert totals.owed_wei == 7 * (MAX_BACKLOG + 1)
        assert await money.read_totals(wait=False) == totals


async def test_a_root_without_a_wallet_loads_many_earlier_payments(tmp_path: Path, postgres_database: str) -> None:
    async with running_api(tmp_path, ledger=postgres_database) as api:
        with psycopg.connect(postgres_database, autocommit=True) as database:
            database.execute(ADD_PAYER, [PAYER, PAYER])
            database.execute(PAY_INDIVIDUALLY, [PAYER, ALICE, MAX_BACKLOG + 1])

        earnings = await api.server.money.read_earnings([ALICE], wait=False)

        assert earnings[ALICE].pending_wei == str(7 * (MAX_BACKLOG + 1))
