"""Failure handling: bad operations, crashes, a full disk and concurrent writers."""

from __future__ import annotations

import sqlite3
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from structlog.testing import capture_logs

from harness.ledger import ALICE, BOB, CID, FAST, NOOP, World, check_consistency, new_task
from harness.services.postgres import Postgres
from harness.tied import tied
from rendezvous.apps.table import LEDGER_HOOKS
from rendezvous.ledger.core import LedgerCore
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.errors import StatementFailed
from rendezvous.ledger.db.migrate import migrate
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.admin_ops import PutKey
from rendezvous.ledger.models.ops import LeaseRef, Probe, ProcessPoll, Submit
from rendezvous.ledger.state.transaction import COMPLETE
from swarm.errors import ConfigurationError, LedgerUnavailable
from swarm.model import Role, Status


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    check_consistency(world)
    world.close()


@pytest.fixture
def file_world(tmp_path: Path) -> Iterator[World]:
    world = World(tmp_path / "ledger.sqlite")
    yield world
    check_consistency(world)
    world.close()


def write_directly(world: World, statement: str) -> None:
    """Run a statement on a separate connection, bypassing the ledger."""
    engine = open_engine(world.location)
    with engine.begin() as connection:
        connection.exec_driver_sql(statement)
        connection.exec_driver_sql("UPDATE last_writer SET holder = 0")
    engine.dispose()


def submission(job: str, *tasks: object) -> Submit:
    return Submit(owner="owner", job=job, job_named=False, name=None, tasks=tasks)  # type: ignore[arg-type]


def test_bad_operation_fails_without_affecting_its_group(world: World) -> None:
    good, bad, twin = new_task(), new_task(priority=2**80), new_task()
    same_id = msgspec.structs.replace(new_task(), id=good.id)
    with capture_logs():
        results = world.apply_group(
            submission("job-a", good),
            submission("job-b", bad),
            submission("job-c", same_id),
            submission("job-d", twin),
            ProcessPoll(worker=ALICE, boot="boot-boot", facts=NOOP, want=5),
        )
    assert isinstance(results[1], StatementFailed)
    assert isinstance(results[2], StatementFailed)
    assert [grant.task.id for grant in results[4].granted] == [good.id, twin.id]
    assert world.value("SELECT count(*) FROM jobs") == 2


def test_lone_surrogate_fails_only_its_operation(world: World) -> None:
    with capture_logs():
        results = world.apply_group(submission("job-a", new_task(dedupe_key="\ud800")), submission("job-b", new_task()))
    assert isinstance(results[0], Exception)
    assert results[1].tasks[0][1] is True


def test_crash_keeps_committed_work_and_discards_open_transaction(world: World) -> None:
    world.submit_one()
    (lease,) = world.claim(ALICE)
    world.core.acquire_write_lock()
    world.core._connection.run(Sql("UPDATE tasks SET status = 'cancelled'"))
    world.close()  # the process dies with a transaction open
    world.open()
    assert world.task(lease.task).status == "active"
    assert world.complete(ALICE, lease) is Status.COMPLETED


_RUN_TASKS_FOREVER = """
import sys
from harness.services.postgres import Postgres
from harness.ledger import ALICE, World

world = World(sys.argv[1])
while True:
    world.submit_one()
    (lease,) = world.claim(ALICE)
    world.complete(ALICE, lease)
    print(lease.task, flush=True)
"""


@pytest.mark.slow
def test_acknowledged_results_survive_sigkill(database: str) -> None:
    command = tied([sys.executable, "-c", _RUN_TASKS_FOREVER, database])
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=Path(__file__).parents[3]) as process:
        assert process.stdout is not None
        acknowledged = [process.stdout.readline().strip() for _ in range(50)]
        process.kill()
        acknowledged += process.stdout.read().split()
    world = World(database)
    assert {world.task(task).status for task in acknowledged} == {"completed"}
    check_consistency(world)
    assert world.submit_one()
    world.close()


def test_fences_and_event_ids_continue_after_restart(world: World) -> None:
    world.submit_one()
    (first,) = world.claim(ALICE)
    world.release(ALICE, first)
    last = world.reader.last_event_id()
    world.close()
    world.open()
    (second,) = world.claim(BOB)
    assert second.fence == first.fence + 1
    assert world.reader.last_event_id() == last + 1


def test_leases_survive_restart(world: World) -> None:
    world.submit_one()
    (lease,) = world.claim(ALICE, partial=False)
    world.close()
    world.open()
    assert world.poll(ALICE, held=(lease,), renew=(lease,)).renewed[0].fence == lease.fence


def test_full_disk_fails_whole_group_and_recovers(file_world: World) -> None:
    world = file_world
    world.submit_one()
    (lease,) = world.claim(ALICE)
    before = world.reader.last_event_id()
    begin = world.core._connection.begin

    def begin_with_a_full_disk() -> dict[str, int]:
        counters = begin()
        pages = world.core._connection._cursor.execute("PRAGMA page_count").fetchone()[0]
        world.core._connection._cursor.execute(f"PRAGMA max_page_count = {pages}")
        return counters

    world.core._connection.begin = begin_with_a_full_disk  # type: ignore[method-assign]
    big = submission("big", *(new_task(spec={"text": "x" * 50_000}) for _ in range(50)))
    results = world.apply_group(big, ProcessPoll(worker=BOB, boot="boot-boot", facts=NOOP, want=1))
    assert all(isinstance(result, LedgerUnavailable) for result in results)
    assert "full" in str(results[0])
    assert world.reader.last_event_id() == before

    world.core._connection.begin = begin  # type: ignore[method-assign]
    world.core.close()  # the page limit is per connection
    assert world.apply(big).tasks[0][1] is True
    assert world.complete(ALICE, lease) is Status.COMPLETED


def test_probe_writes_without_changing_tasks(world: World) -> None:
    task = world.submit_one()
    before = world.reader.last_event_id()
    for times in (1, 2):
        assert world.apply(Probe()) is None
        assert world.value("SELECT value FROM counters WHERE name = 'probe'") == times
    assert world.reader.last_event_id() == before
    assert world.task(task).status == "pending"


def test_locked_database_is_unavailable_and_recovers(tmp_path: Path) -> None:
    path = tmp_path / "ledger.sqlite"
    engine = open_engine(str(path), busy_timeout_ms=10)
    migrate(engine)
    core = LedgerCore(engine, hooks=LEDGER_HOOKS, settings=FAST)
    other = sqlite3.connect(path, isolation_level=None)
    other.execute("BEGIN IMMEDIATE")
    op = submission("job", new_task())
    (result,) = core.apply([op], now=1.0).results
    assert isinstance(result, LedgerUnavailable)
    assert "locked" in str(result)
    other.execute("COMMIT")
    (result,) = core.apply([op], now=1.0).results
    assert result.tasks[0][1] is True
    other.close()
    core.close()
    engine.dispose()


def test_writes_by_another_process_are_visible(world: World) -> None:
    """No cached state may hide a write by the operator's CLI or by another root."""
    task = world.submit_one()
    second = LedgerCore(world.engine, hooks=LEDGER_HOOKS, settings=FAST)
    (put, poll) = second.apply(
        [
            PutKey(digest=b"d", role=Role.OPERATOR, owner="operator"),
            ProcessPoll(worker=BOB, boot="boot-boot", facts=NOOP, want=1),
        ],
        now=world.now,
    ).results
    assert put is False
    fence = poll.granted[0].fence
    assert world.claim(ALICE) == []
    assert world.cancel(task) == [Status.CANCELLED]
    world.submit_one()
    (lease,) = world.claim(ALICE)
    assert lease.fence > fence
    second.close()


def test_guard_rejects_transition_based_on_stale_row(world: World) -> None:
    task = world.submit_one()
    (lease,) = world.claim(ALICE)
    writer = world.core._connection
    writer.begin()
    row = {"attempts": 1, "result": CID, "result_bytes": 1, "accepted": 1.0, "finished_at": 1.0, "events": 3}
    seq, last_event = world.value("SELECT seq FROM tasks"), world.value("SELECT last_event FROM tasks")
    row |= {"reason": None, "detail": None, "ran_s": None, "seq": seq, "last_event": last_event + 1}
    stale = row | {"was_last_event": last_event - 1}

    def complete_again() -> None:
        writer.write_rows(COMPLETE, [[stale[name] for name in COMPLETE.names]])
        writer.commit(None)

    with pytest.raises(StatementFailed, match="changed concurrently by another writer"):
        complete_again()
    writer.close()
    assert world.task(task).status == Status.ACTIVE
    assert world.complete(ALICE, lease) is Status.COMPLETED


def test_migration_is_idempotent_and_rejects_newer_schema(tmp_path: Path) -> None:
    engine = open_engine(str(tmp_path / "ledger.sqlite"))
    migrate(engine)
    migrate(engine)
    with engine.begin() as connection:
        connection.exec_driver_sql("UPDATE alembic_version SET version_num = '9999'")
    with pytest.raises(ConfigurationError, match="newer version"):
        migrate(engine)
    engine.dispose()


def test_open_error_names_the_location(tmp_path: Path) -> None:
    engine = open_engine(str(tmp_path / "nowhere" / "ledger.sqlite"))
    with pytest.raises(LedgerUnavailable, match="nowhere"):
        migrate(engine)
    engine.dispose()


def test_invalid_location_is_a_configuration_error() -> None:
    with pytest.raises(ConfigurationError):
        open_engine("nonsense://")


# ── PostgreSQL ────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.fixture
def server_world(postgres_database: str) -> Iterator[World]:
    world = World(postgres_database)
    yield world
    check_consistency(world)
    world.close()


def end_sessions(world: World) -> None:
    """Terminate all sessions, as a database restart would."""
    write_directly(
        world,
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity "
        "WHERE datname = current_database() AND pid <> pg_backend_pid()",
    )


def test_writer_reconnects_after_its_session_is_terminated(server_world: World) -> None:
    world = server_world
    world.submit_one()
    (lease,) = world.claim(ALICE)
    end_sessions(world)
    (result,) = world.apply_group(ProcessPoll(worker=ALICE, boot="b", facts=NOOP, released=(lease,), partial=True))
    assert isinstance(result, LedgerUnavailable)
    assert "terminating connection" in str(result)
    assert world.release(ALICE, lease) is Status.PENDING


def test_frozen_root_loses_the_write_lock(server_world: World) -> None:
    world = server_world
    world.submit_one()
    frozen = LedgerCore(world.engine, hooks=LEDGER_HOOKS, settings=FAST)
    frozen.acquire_write_lock()
    frozen._connection.run(Sql("SET idle_in_transaction_session_timeout = '200ms'"))
    (lease,) = world.claim(ALICE)  # waits until the frozen root loses the lock
    (result,) = frozen.apply([submission("job", new_task())], now=world.now).results
    assert isinstance(result, LedgerUnavailable)
    assert world.complete(ALICE, lease) is Status.COMPLETED
    frozen.close()


def test_concurrent_roots_never_grant_a_task_twice(server_world: World) -> None:
    world = server_world
    world.submit(*(new_task() for _ in range(200)))
    granted: list[list[LeaseRef]] = [[], []]

    def claim(root: int) -> None:
        core = LedgerCore(world.engine, hooks=LEDGER_HOOKS, settings=FAST)
        while True:
            op = ProcessPoll(worker=(ALICE, BOB)[root], boot="boot-boot", facts=NOOP, want=3, partial=True)
            (result,) = core.apply([op], now=world.now).results
            granted[root].extend(LeaseRef(grant.task.id, grant.fence) for grant in result.granted)
            if not result.granted:
                break
        core.close()

    threads = [threading.Thread(target=claim, args=(root,)) for root in range(2)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    leases = granted[0] + granted[1]
    assert len({lease.task for lease in leases}) == len({lease.fence for lease in leases}) == len(leases) == 200
    assert granted[0]
    assert granted[1]


def test_result_is_accepted_by_a_different_root(server_world: World) -> None:
    world = server_world
    world.submit(new_task(), new_task())
    second = LedgerCore(world.engine, hooks=LEDGER_HOOKS, settings=FAST)
    (result,) = second.apply(
        [ProcessPoll(worker=ALICE, boot="boot-of-alice-instance", facts=NOOP, want=1)], now=world.now
    ).results
    lease = LeaseRef(result.granted[0].task.id, result.granted[0].fence)
    assert world.complete(ALICE, lease) is Status.COMPLETED
    assert world.complete(BOB, lease).details["reason"] == "not_assignee"
    assert len(world.claim(BOB, want=2)) == 1
    second.close()


def test_non_utf8_database_is_rejected(postgres: Postgres) -> None:
    postgres.execute("CREATE DATABASE latin TEMPLATE template0 ENCODING 'LATIN1' LOCALE 'C'")
    engine = open_engine(postgres.url("latin"))
    with pytest.raises(ConfigurationError, match="UTF8"):
        migrate(engine)
    engine.dispose()


def test_unreachable_server_error_has_address_and_reason() -> None:
    engine = open_engine("postgresql://root@127.0.0.1:1/swarm")
    with pytest.raises(LedgerUnavailable, match=r"postgresql://root@127\.0\.0\.1:1/swarm: .*refused"):
        migrate(engine)
    engine.dispose()
