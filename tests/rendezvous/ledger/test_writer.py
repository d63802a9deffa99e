"""The connection that writes: its statements on both databases, batches, guards, and how few exchanges a group is."""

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
from rendezvous.ledger.core import LedgerCore
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.errors import StatementFailed
from rendezvous.ledger.db.migrate import migrate
from rendezvous.ledger.db.writer import Sql, Writer, open_writer
from rendezvous.ledger.models.ops import TakeTurn
from rendezvous.ledger.tasks.claim import BODIES
from rendezvous.ledger.tasks.submit import HOLDERS, INSERT_BODIES, TAKE_KEYS
from swarm.errors import LedgerUnavailable, SwarmError
from swarm.model import Status
from tests.postgres import Postgres
from tests.rendezvous.ledger.test_cluster import submission
from tests.rendezvous.ledger_harness import ALICE, BOB, FAST, NOOP, World, new_task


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
    """All statements of the ledger's writer."""
    found = {}
    for module in pkgutil.iter_modules(rendezvous.ledger.__path__, "rendezvous.ledger."):
        for name, value in vars(import_module(module.name)).items():
            if isinstance(value, Sql):
                found[f"{module.name}.{name}"] = value
    return found


def test_both_databases_understand_every_statement(writer: Writer) -> None:
    assert len(statements()) > 100
    texts = ("ids", "names", "keys", "digests", "addresses", "instances", "refs", "patterns", "domains")
    for name, statement in statements().items():
        if statement.sqlite == "COMMIT":
            continue
        names = {*statement.names, *re.findall(r"%\((\w+)\)s", statement.postgres)}
        lists = {
            each
            for call in re.findall(r"unnest\((.*?)\) AS", statement.postgres)
            for each in re.findall(r"\w{2,}", call)
        }
        values = {each: None if each not in lists else ["a"] if each in texts else [1] for each in names}
        explaining = copy.copy(statement)
        explaining.sqlite = f"EXPLAIN {statement.sqlite}"  # type: ignore[misc]
        try:
            for text in (statement.postgres, statement.batch or statement.postgres):
                explaining.postgres = f"EXPLAIN {text}"  # type: ignore[misc]
                writer.rows(explaining, **{**values, "records": "[]", "expected": 0})
        except SwarmError as fault:
            raise AssertionError(f"{name}: {fault}") from fault


def test_a_batch_is_written_whole_and_read_back_as_it_was(writer: Writer) -> None:
    texts = ['{"urls":["https://käse.test/\\u2028"]}', "a 'quote' \\ and\na line, 100 %"]
    rows = [{"seq": seq, "body": text, "dedupe": "d", "dedupe_ttl_s": 1e300} for seq, text in enumerate(texts)]
    writer.write(INSERT_BODIES, rows)
    assert [tuple(row) for row in writer.rows(BODIES, seqs=[0, 1])] == list(enumerate(texts))


def test_what_was_written_is_there_for_what_is_read_next(writer: Writer) -> None:
    for seq in (1, 2):
        writer.write(TAKE_KEYS, [{"digest": "one", "seq": seq}])
    ((digest, seq, *_),) = writer.rows(HOLDERS, digests=["one", "two"])
    assert (digest, seq) == ("one", 2)


def test_the_server_finds_the_rows_of_a_batch_by_their_keys_even_where_it_knows_nothing_of_the_table(
    postgres: Postgres,
) -> None:
    """A plan that was made for an empty table is kept for a while, and must not read whole tables then."""
    url = postgres.new_database()
    engine = open_engine(url)
    writer = open_writer(engine)
    writer.begin()
    writer.rollback()
    granting = statements()["rendezvous.ledger.state.transaction.GRANT"]
    with writer._pooled.driver_connection.cursor() as cursor:
        cursor.execute(f"EXPLAIN {granting.batch}", {"records": "[]", "expected": 0})
        plan = "\n".join(line for (line,) in cursor.fetchall())
    assert "Index Scan using tasks_pkey on tasks" in plan, plan
    assert "Seq Scan" not in plan, plan
    writer.close()
    engine.dispose()
    postgres.drop(url)


def test_a_group_of_any_size_is_a_few_exchanges_with_the_server(
    postgres: Postgres, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What the other roots wait for; measured as calls that wait for the server."""
    url = postgres.new_database()
    world = World(url)
    world.submit(new_task())
    for lease in world.claim(ALICE):
        world.complete(ALICE, lease)
    exchanges: list[str] = []
    for name in ("rows", "each", "run"):
        _count(monkeypatch, type(world.core._connection), name, exchanges)
    counted = []
    for tasks in (50, 500):
        world.submit(*(new_task(host=f"site{number % 30}.test") for number in range(tasks)))
        submitting = len(exchanges)
        exchanges.clear()
        leases = world.claim(ALICE, want=tasks)
        claiming = len(exchanges)
        exchanges.clear()
        assert len(leases) == tasks
        counted.append((submitting, claiming))
        exchanges.clear()
    assert counted[0][0] <= 6
    assert counted[0][1] <= 8
    assert counted[1][0] <= counted[0][0]
    assert counted[1][1] <= counted[0][1] + 2
    world.close()
    postgres.drop(url)


def _count(monkeypatch: pytest.MonkeyPatch, kind: type, name: str, calls: list[str]) -> None:
    method = getattr(kind, name)

    def counting(self: Any, *args: Any, **kwargs: Any) -> Any:
        calls.append(name)
        return method(self, *args, **kwargs)

    monkeypatch.setattr(kind, name, counting)


def test_a_root_learns_within_seconds_how_long_tasks_take_elsewhere(postgres: Postgres) -> None:
    """Leases follow the durations; another root's are believed for ten seconds without a look."""
    url = postgres.new_database()
    world = World(url)
    other = LedgerCore(world.engine, settings=FAST)

    def lease_s() -> float:
        world.submit_one()
        claim = TakeTurn(worker=BOB, boot="boot-boot", facts=NOOP, want=1, partial=True)
        (answer,) = other.apply([claim], now=world.now).results
        return float(answer.granted[0].lease_s)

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


def test_what_fails_behind_the_commit_isnt_done_a_second_time(
    postgres: Postgres, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As where the server's queue of notifications is full: its code speaks of a statement's values."""
    url = postgres.new_database()
    world = World(url)
    monkeypatch.setattr("rendezvous.ledger.db.writer.commit_statements", lambda *_, **__: ["COMMIT", "SELECT 1 / 0"])
    answers = world.core.apply([submission(new_task()), submission(new_task())], now=world.now).results
    assert [type(answer) for answer in answers] == [LedgerUnavailable, LedgerUnavailable]
    assert world.reader.counts()[Status.PENDING] == 2
    world.close()
    postgres.drop(url)


def test_an_integer_that_is_too_big_is_its_senders_fault(writer: Writer) -> None:
    with pytest.raises(StatementFailed):
        writer.write(TAKE_KEYS, [{"digest": "digest", "seq": 2**80}])


def test_a_server_keeps_no_more_statements_for_a_root_that_has_done_more(postgres: Postgres) -> None:
    url = postgres.new_database()
    world = World(url)
    kept = []
    for _ in range(3):
        for _ in range(20):
            world.submit_one()
        world.core.acquire_write_lock()
        ((prepared,),) = world.core._connection.rows(Sql("SELECT count(*) FROM pg_prepared_statements"))
        kept.append(prepared)
        world.core._connection.rollback()
        world.core._open_counters = None
    assert kept[1] == kept[2]
    world.close()
    postgres.drop(url)
