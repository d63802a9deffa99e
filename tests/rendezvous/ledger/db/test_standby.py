"""A PostgreSQL ledger with a standby: URLs with several hosts, and commits that wait for replication."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import subprocess
import traceback
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest
from sqlalchemy.exc import OperationalError

from harness.api import running_api
from harness.chain.fake_chain import CHAIN_ID, CONTRACT, address_of, signer_of
from harness.cluster_machines import read_commands
from harness.ledger import ALICE, World, new_task
from harness.network.latency_relay import open_relay
from harness.patience import TEST_TIMEOUT_S
from harness.scene import until
from harness.services.postgres import Postgres, find_binary, postgres_cluster, running_standby
from harness.tied import tied
from rendezvous.alerts import watch
from rendezvous.api.dispatch.vouchers import Vouchers
from rendezvous.apps.table import LEDGER_HOOKS
from rendezvous.cli import run
from rendezvous.ledger.db.engine import open_engine, open_reading_engine
from rendezvous.ledger.db.errors import name_of
from rendezvous.ledger.db.hosts import build_connect_options
from rendezvous.ledger.db.postgres import CHANNEL
from rendezvous.ledger.ledger import open_ledger
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import Probe
from rendezvous.ledger.money.ops import ChannelSeen, SeeChannels
from rendezvous.ledger.reader import LedgerReader
from rendezvous.ledger.settings import LedgerSettings
from swarm.cli.doctor.account import check_account
from swarm.cli.doctor.finding import FindingLevel
from swarm.errors import ConfigurationError, LedgerUnavailable
from swarm.model import Settle, Status
from swarm.wire import EthereumSettings

pytestmark = pytest.mark.xdist_group("standby")

#: The writers that are waiting for the standby.
WAITING = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query = 'COMMIT'"


@pytest.mark.parametrize(
    ("addresses", "query", "host", "port"),
    [
        ("a,b", "", "a,b", None),
        ("a:5432,b:5433", "?sslmode=require", "a,b", "5432,5433"),
        ("[::1],b", "?port=6432", "::1,b", "6432"),
        ("a,b:5433", "", "a,b", ",5433"),
        ("[::1]:5432,[::2],%2Frun%2Fpg:5434", "", "::1,::2,/run/pg", "5432,,5434"),
    ],
)
def test_several_hosts_are_parsed_and_displayed(addresses: str, query: str, host: str, port: str | None) -> None:
    engine = open_engine(f"postgresql://swarm:se,cr%40et@{addresses}/swarm{query}")
    options = build_connect_options(engine)

    assert (options["host"], options.get("port"), options["password"]) == (host, port, "se,cr@et")
    assert options["target_session_attrs"] == "read-write"
    assert name_of(engine.url) == f"postgresql://swarm:***@{addresses}/swarm{query}"


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://swarm:{}@a:port,b:5432/swarm",
        "postgresql://swarm:{}@a,/swarm",
        "postgresql://swarm:{}@a:port/swarm",
        "postgresql://swarm:{}/swarm",
        "postgresql://swarm:p@{}@a,b/swarm",
        "postgresql://a,b/swarm?port=x&password={}",
    ],
)
def test_invalid_url_is_rejected_without_revealing_its_password(url: str) -> None:
    password = "hunter2"
    with pytest.raises(ConfigurationError) as caught:
        open_engine(url.format(password))
    assert password not in "".join(traceback.format_exception(caught.value))


def test_connections_start_with_the_host_that_worked_last(postgres: Postgres) -> None:
    with open_relay(postgres.port) as first:
        url = f"postgresql://root@127.0.0.1:{first.server_address[1]},127.0.0.1:{postgres.port}/postgres"

        def connect() -> int:
            engine = open_reading_engine(url)
            with engine.connect() as connection:
                port: int = connection.connection.driver_connection.info.port  # type: ignore[union-attr]
            engine.dispose()
            return port

        assert connect() == first.server_address[1]
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            first.target_port = closed.getsockname()[1]
            assert connect() == postgres.port
        first.target_port = postgres.port
        assert connect() == postgres.port


def test_backup_uses_the_second_host(postgres: Postgres, postgres_database: str, tmp_path: Path) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = postgres_database.replace("@", f"@127.0.0.1:{closed.getsockname()[1]},")
        assert run(["migrate", "--data", str(tmp_path), "--ledger", url, "backup", str(tmp_path / "copy")]) == 0
    assert (tmp_path / "copy").read_bytes().startswith(b"PGDMP")


@contextlib.contextmanager
def missing_standby(server: Postgres) -> Iterator[None]:
    """Make durable commits wait until the context exits."""

    def set_standby(name: str) -> None:
        server.execute(f"ALTER SYSTEM SET synchronous_standby_names = '{name}'")
        server.execute("SELECT pg_reload_conf()")

    def read_wait_event(pid: int) -> list[tuple[str]]:
        probes = "SELECT wait_event FROM pg_stat_activity WHERE query LIKE '%probe%'"
        return server.execute(f"{probes} AND pid = {pid} AND (state = 'idle' OR wait_event = 'SyncRep')")

    def blocks_commits() -> bool:
        with contextlib.closing(psycopg.connect(server.url(), autocommit=True)) as probe:
            probe.pgconn.send_query(b"SELECT pg_logical_emit_message(true, 'probe', '')")
            return until(lambda: read_wait_event(probe.info.backend_pid), "the probe") == [("SyncRep",)]

    set_standby("missing")
    try:
        until(blocks_commits, "the server to apply the setting")
        yield
    finally:
        set_standby("")


@pytest.fixture(scope="module")
def server(needs_postgres: None) -> Iterator[Postgres]:
    """A dedicated cluster, whose settings the tests may change."""
    with postgres_cluster(durable=False) as cluster:
        yield cluster


def test_unreplicated_commit_is_not_acknowledged_and_blocks_no_other_database(server: Postgres) -> None:
    with ThreadPoolExecutor() as pool:
        url = server.new_database()
        with (
            contextlib.closing(World(url)) as one,
            contextlib.closing(World(url)) as two,
            psycopg.connect(url, autocommit=True) as listener,
        ):
            one.submit_one()
            (lease,) = one.claim(ALICE)
            listener.execute(f"LISTEN {CHANNEL}")
            with missing_standby(server):
                first = pool.submit(one.complete, ALICE, lease)
                until(lambda: server.execute(WAITING), "the commit to wait")
                server.execute("SET lock_timeout = '10s'; NOTIFY another_swarm")

                repeated = pool.submit(two.complete, ALICE, lease)
                until(lambda: repeated.done() or len(server.execute(WAITING)) == 2, "the repeated report")
                assert not repeated.done()
                assert not list(listener.notifies(timeout=0))
            first.result(TEST_TIMEOUT_S)
            repeated.result(TEST_TIMEOUT_S)
            assert list(listener.notifies(timeout=TEST_TIMEOUT_S, stop_after=1))


def test_cancelled_wait_for_the_standby_fails_and_so_does_its_retry(server: Postgres) -> None:
    url = server.new_database()
    server.execute(f"ALTER DATABASE {url.rsplit('/', 1)[1]} SET client_min_messages = error")
    with ThreadPoolExecutor() as pool, contextlib.closing(World(url)) as world:
        world.submit_one()
        (lease,) = world.claim(ALICE)
        with missing_standby(server):
            for _ in range(2):
                report = pool.submit(world.complete, ALICE, lease)
                ((pid,),) = until(lambda: server.execute(WAITING), "the commit to wait")
                server.execute(f"SELECT pg_cancel_backend({pid})")
                with pytest.raises(LedgerUnavailable, match="synchronous replication"):
                    report.result(TEST_TIMEOUT_S)
        world.complete(ALICE, lease)
        assert world.reader.counts()[Status.COMPLETED] == 1


async def test_voucher_is_not_signed_for_an_unreplicated_result(server: Postgres) -> None:
    url, payer = server.new_database(), address_of("root")
    alice = WorkerRef(address_of("alice"), "instance")
    settings = LedgerSettings(host_rate_per_s=0, payer=payer)
    ethereum = EthereumSettings(network="fake", chain_id=CHAIN_ID, contract=CONTRACT, payer=payer)
    with contextlib.closing(World(url, settings)) as other_root:
        other_root.submit(new_task(reward_wei=5), new_task(reward_wei=5), settle=Settle.CHANNEL)
        other_root.complete(alice, *other_root.claim(alice))
        (lease,) = other_root.claim(alice)
        funds = ChannelSeen(payee=alice.address, locked_wei=10, settled_wei=0)
        other_root.apply(SeeChannels(payer=payer, number=1, seen=(funds,)))
        async with open_ledger(url, settings, hooks=LEDGER_HOOKS, clock=lambda: other_root.now) as ledger:
            vouchers = Vouchers(ledger, signer_of("root"), ethereum)
            with missing_standby(server):
                report = asyncio.create_task(asyncio.to_thread(other_root.complete, alice, lease))
                await asyncio.to_thread(until, lambda: other_root.reader.counts()[Status.COMPLETED] == 2, "the commit")
                blocked = asyncio.create_task(ledger.call(Probe()))
                await asyncio.to_thread(until, lambda: len(server.execute(WAITING)) == 2, "both writers")
                queued = ledger.waiting
                signing = asyncio.create_task(vouchers.since(alice.address, {}, earned=True, just_connected=False))
                await asyncio.to_thread(until, lambda: signing.done() or ledger.waiting > queued, "the voucher")
                assert not signing.done()
            await asyncio.gather(report, blocked)
            assert [voucher.cumulative_wei for voucher in await signing] == ["10"]


def test_promotion_is_followed_behind_pgbouncer(server: Postgres, tmp_path: Path) -> None:
    url = server.new_database()
    with running_standby(server) as standby, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with standby.pooled(url.replace(f":{server.port}/", f":{standby.port}/"), mode="session") as pooled:
            both = pooled.replace("@", f"@127.0.0.1:{closed.getsockname()[1]},")
            with pytest.raises(OperationalError, match=r"(?s)refused.*read-only"):
                open_engine(both).connect()

            standby.execute("SELECT pg_promote()")

            with contextlib.closing(World(both)) as world:
                assert world.task(world.submit_one()).status == Status.PENDING
            assert run(["migrate", "--data", str(tmp_path), "--ledger", both, "backup", str(tmp_path / "copy")]) == 0


def test_pgbouncer_that_has_no_server_for_a_query_is_skipped(server: Postgres) -> None:
    with server.pooled(server.url()) as pooled, psycopg.connect(pooled) as holder:
        holder.execute("SELECT 1")  # its transaction takes the pool's only session
        engine = open_engine(f"{pooled.removesuffix('/postgres')},127.0.0.1:{server.port}/postgres?connect_timeout=2")
        with engine.connect() as connection:
            assert connection.connection.driver_connection.info.port == server.port  # type: ignore[union-attr]
        engine.dispose()


def test_standbys_are_told_from_archivers_with_or_without_privileges(server: Postgres, tmp_path: Path) -> None:
    server.execute("CREATE ROLE plain LOGIN")
    archive = [find_binary("pg_receivewal"), "-d", server.url(), "-D", tmp_path, "--synchronous"]
    with running_standby(server, "cluster_name = db2"), subprocess.Popen(tied(archive)) as archiver:
        try:
            until(lambda: server.execute("SELECT count(write_lsn) FROM pg_stat_replication") == [(2,)], "both clients")
            for user in ("root", "plain"):
                engine = open_reading_engine(server.url().replace("root@", f"{user}@"))
                replication = LedgerReader(engine, hooks=()).replication()
                engine.dispose()
                assert replication is not None
                assert (replication.standbys, replication.other_clients) == (("db2",), ("pg_receivewal",))
        finally:
            archiver.kill()


async def test_asynchronous_standby_raises_an_alert_until_it_is_synchronous(
    server: Postgres, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch, "CHECK_INTERVAL_S", 0.05)
    url = server.new_database()
    with running_standby(server, "cluster_name = db2"):
        async with running_api(tmp_path, ledger=url) as api:
            await asyncio.to_thread(until, lambda: api.server.alerts.is_active("ledger_replication"), "the alert")
            findings = await asyncio.to_thread(list, check_account(api.url, str(api.operator.key)))
            (finding,) = (finding for finding in findings if finding.check == "alert")
            assert finding.verdict == FindingLevel.WARNING
            assert "no standby is synchronous" in finding.says

            server.execute("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (db1, db2)'")
            server.execute("SELECT pg_reload_conf()")
            await asyncio.to_thread(until, lambda: not api.server.alerts.active, "the alert to end")


def test_guide_drops_the_slot_of_a_lost_standby_that_is_still_connected(server: Postgres, tmp_path: Path) -> None:
    server.execute("SELECT pg_create_physical_replication_slot(name, true) FROM unnest('{db2,backups}'::name[]) name")
    environment = {"PATH": f"{find_binary('psql').parent}:{os.environ['PATH']}"}
    environment |= {"PGHOST": "127.0.0.1", "PGPORT": str(server.port)}
    environment |= {"PGUSER": "root", "PGDATABASE": "postgres"}
    stream = [find_binary("pg_receivewal"), "-D", tmp_path, "--slot", "db2", "--no-loop"]
    with subprocess.Popen(tied(stream), env=environment) as client:
        try:
            until(lambda: server.execute("SELECT 1 FROM pg_replication_slots WHERE active"), "the slot to be used")
            commands = read_commands("the remaining database machine, as postgres")
            subprocess.run(["/bin/sh", "-c", commands], env=environment, check=True, timeout=TEST_TIMEOUT_S)
        finally:
            client.kill()
    assert server.execute("SELECT slot_name FROM pg_replication_slots") == [("backups",)]
