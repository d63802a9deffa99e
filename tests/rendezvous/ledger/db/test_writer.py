"""The write connection: SQL translation, batches and the number of round trips per group."""

from __future__ import annotations

import copy
import pkgutil
import re
from collections.abc import Iterator
from importlib import import_module
from typing import Any

import pytest
from sqlalchemy.engine import Engine

import rendezvous.ledger
from harness.ledger import ALICE, BOB, FAST, NOOP, World, new_task
from harness.services.postgres import Postgres
from rendezvous.apps.table import LEDGER_HOOKS
from rendezvous.ledger.core import LedgerCore
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.errors import StatementFailed
from rendezvous.ledger.db.migrate import migrate
from rendezvous.ledger.db.writer import Sql, Writer, open_writer
from rendezvous.ledger.models.ops import ProcessPoll
from rendezvous.ledger.tasks.claim import BODIES
from rendezvous.ledger.tasks.submit import HOLDERS, INSERT_BODIES, TAKE_KEYS
from swarm.errors import LedgerUnavailable, SwarmError
from swarm.model import Status
from tests.rendezvous.ledger.cluster.test_cluster import submission


@pytest.fixture
def engine(database: str) -> Iterator[Engine]:
    engine = open_engine(database)
    migrate(engine)
    yield engine
    engine.dispose()


@pytest.fixture
def writer(engine: Engine) -> Iterator[Writer]:
    writer = open_writer(engine)
    writer.begin()
    yield writer
    writer.close()


def statements() -> dict[str, Sql]:
    """Collect every ``Sql`` constant in the ledger package."""
    by_name = {}
    for module in pkgutil.walk_packages(rendezvous.ledger.__path__, "rendezvous.ledger."):
        for name, value in vars(import_module(module.name)).items():
            if isinstance(value, Sql):
                by_name[f"{module.name}.{name}"] = value
    return by_name


def test_every_statement_is_valid_on_both_databases(writer: Writer) -> None:
    assert len(statements()) > 100
    texts = ("ids", "names", "keys", "digests", "addresses", "instances", "refs", "patterns", "domains")
    for name, statement in statements().items():
        if statement.sqlite == "COMMIT":
            continue
        names = {*statement.names, *re.findall(r"%\((\w+)\)s", statement.postgres)}
        lists = {
            param
            for call in re.findall(r"unnest\((.*?)\) AS", statement.postgres)
            for param in re.findall(r"\w{2,}", call)
        }
        values = {param: None if param not in lists else ["a"] if param in texts else [1] for param in names}
        explain = copy.copy(statement)
        explain.sqlite = f"EXPLAIN {statement.sqlite}"  # type: ignore[misc]
        try:
            for text in (statement.postgres, statement.batch or statement.postgres):
                explain.postgres = f"EXPLAIN {text}"  # type: ignore[misc]
                writer.rows(explain, **{**values, "records": "[]", "expected": 0})
        except SwarmError as exc:
            raise AssertionError(f"{name}: {exc}") from exc


def test_batch_round_trips_unchanged(writer: Writer) -> None:
    texts = ['{"urls":["https://käse.test/\\u2028"]}', "a 'quote' \\ and\na line, 100 %"]
    rows = [{"seq": seq, "body": text, "dedupe": "d", "dedupe_ttl_s": 1e300} for seq, text in enumerate(texts)]
    writer.write(INSERT_BODIES, rows)
    assert [tuple(row) for row in writer.rows(BODIES, seqs=[0, 1])] == list(enumerate(texts))


def test_writes_are_visible_to_later_reads(writer: Writer) -> None:
    for seq in (1, 2):
        writer.write(TAKE_KEYS, [{"digest": "one", "seq": seq}])
    ((digest, seq, *_),) = writer.rows(HOLDERS, digests=["one", "two"])
    assert (digest, seq) == ("one", 2)


def test_batch_update_uses_index_without_table_statistics(
    postgres: Postgres,
) -> None:
    """A plan made for an empty table stays cached as the table grows, so it must not use a sequential scan."""
    url = postgres.new_database()
    engine = open_engine(url)
    writer = open_writer(engine)
    writer.begin()
    writer.rollback()
    grant = statements()["rendezvous.ledger.state.transaction.GRANT"]
    with writer._pooled.driver_connection.cursor() as cursor:
        cursor.execute(f"EXPLAIN {grant.batch}", {"records": "[]", "expected": 0})
        plan = "\n".join(line for (line,) in cursor.fetchall())
    assert "Index Scan using tasks_pkey on tasks" in plan, plan
    assert "Seq Scan" not in plan, plan
    writer.close()
    engine.dispose()
    postgres.drop(url)


def test_group_of_any_size_needs_few_round_trips(postgres: Postgres, monkeypatch: pytest.MonkeyPatch) -> None:
    """Count the calls that block on the server, since other roots wait for them."""
    url = postgres.new_database()
    world = World(url)
    world.submit(new_task())
    for lease in world.claim(ALICE):
        world.complete(ALICE, lease)
    round_trips: list[str] = []
    for name in ("rows", "each", "run"):
        _count(monkeypatch, type(world.core._connection), name, round_trips)
    counts = []
    for tasks in (50, 500):
        world.submit(*(new_task(host=f"site{number % 30}.test") for number in range(tasks)))
        submitting = len(round_trips)
        round_trips.clear()
        leases = world.claim(ALICE, want=tasks)
        claiming = len(round_trips)
        round_trips.clear()
        assert len(leases) == tasks
        counts.append((submitting, claiming))
        round_trips.clear()
    assert counts[0][0] <= 6
    assert counts[0][1] <= 8
    assert counts[1][0] <= counts[0][0]
    assert counts[1][1] <= counts[0][1] + 2
    world.close()
    postgres.drop(url)


def _count(monkeypatch: pytest.MonkeyPatch, kind: type, name: str, calls: list[str]) -> None:
    method = getattr(kind, name)

    def counting(self: Any, *args: Any, **kwargs: Any) -> Any:
        calls.append(name)
        return method(self, *args, **kwargs)

    monkeypatch.setattr(kind, name, counting)


def test_lease_duration_reflects_other_roots_samples(postgres: Postgres) -> None:
    """The lease duration is cached for only ten seconds."""
    url = postgres.new_database()
    world = World(url)
    other = LedgerCore(world.engine, hooks=LEDGER_HOOKS, settings=FAST)

    def lease_s() -> float:
        world.submit_one()
        claim = ProcessPoll(worker=BOB, boot="boot-boot", facts=NOOP, want=1, partial=True)
        (result,) = other.apply([claim], now=world.now).results
        return float(result.granted[0].lease_s)

    first = lease_s()
    for _ in range(20):
        world.submit_one()
        (lease,) = world.claim(ALICE)
        world.now += 5.0
        world.complete(ALICE, lease)
    assert lease_s() != first
    other.close()
    world.close()
    postgres.drop(url)


def test_group_is_not_retried_after_post_commit_error(postgres: Postgres, monkeypatch: pytest.MonkeyPatch) -> None:
    """A full notification queue fails after the commit, with an SQLSTATE that looks like a value error."""
    url = postgres.new_database()
    world = World(url)
    monkeypatch.setattr("rendezvous.ledger.db.postgres.commit_statements", lambda *_, **__: ["COMMIT", "SELECT 1 / 0"])
    results = world.core.apply([submission(new_task()), submission(new_task())], now=world.now).results
    assert [type(result) for result in results] == [LedgerUnavailable, LedgerUnavailable]
    assert world.reader.counts()[Status.PENDING] == 2
    world.close()
    postgres.drop(url)


def test_oversized_integer_raises_statement_failed(writer: Writer) -> None:
    with pytest.raises(StatementFailed):
        writer.write(TAKE_KEYS, [{"digest": "digest", "seq": 2**80}])


def test_prepared_statements_do_not_accumulate(postgres: Postgres) -> None:
    url = postgres.new_database()
    world = World(url)
    counts = []
    for _ in range(3):
        for _ in range(20):
            world.submit_one()
        world.core.acquire_write_lock()
        ((prepared,),) = world.core._connection.rows(Sql("SELECT count(*) FROM pg_prepared_statements"))
        counts.append(prepared)
        world.core._connection.rollback()
        world.core._open_counters = None
    assert counts[1] == counts[2]
    world.close()
    postgres.drop(url)
