"""Tests for the worker's journal."""

from __future__ import annotations

import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import attrs
import pytest
import trio

from swarm.errors import ConfigurationError
from swarm.protocol.poll import Done, Failed
from swarm.worker.outbox import journal as journal_module
from swarm.worker.outbox.journal import CHECKPOINT_AFTER, MAX_RETAINED, RETENTION_S, open_journal
from swarm.worker.outbox.records import JournalRecord, State
from swarm.worker.outbox.storage import compress_file

TASK = "0192a000-0000-7000-8000-000000000001"
CID = "bafkreigh2akiscaildcqabsyg3dfr6chu3fgpregiymsck7e7aqa4s52zy"


class Clock:
    def __init__(self) -> None:
        self.now = 1_700_000_000.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


def ready(number: int = 1, *, state: State = State.READY) -> JournalRecord:
    task = f"0192a000-0000-7000-8000-{number:012d}"
    report = Done(task=task, fence=number, cid=CID, manifest=b"{}")
    return JournalRecord(task=task, fence=number, state=state, manifest=b"{}", report=report, ran_s=1.5, size_bytes=100)


async def test_each_concurrent_write_is_committed_when_it_returns(tmp_path: Path, clock: Clock) -> None:
    async def put(number: int) -> None:
        await journal.put(ready(number))
        with closing(sqlite3.connect(tmp_path / "journal.db")) as other:
            assert (number,) in other.execute("SELECT fence FROM outcomes").fetchall()

    async with open_journal(tmp_path / "journal.db", clock=clock) as journal, trio.open_nursery() as nursery:
        for number in range(1, 6):
            nursery.start_soon(put, number)


async def test_a_journal_without_a_file_holds_outcomes_until_they_are_accepted(clock: Clock) -> None:
    async with open_journal(None, clock=clock) as journal:
        journal.bind_to_swarm("key")
        await journal.put(ready())
        assert (journal.list_results(), journal.owed_bytes) == ([ready().key], 100)

        journal.mark_accepted(*ready().key, term=0)
        assert (journal.list_results(), journal.owed_bytes, journal.accepted_before(1)) == ([], 0, [])


async def test_outcomes_persist_across_restart(tmp_path: Path, clock: Clock) -> None:
    failed = Failed(task=TASK, fence=2, reason="dns", detail="no such host")
    async with open_journal(tmp_path / "journal.db", clock=clock) as journal:
        await journal.put(ready(1))
        await journal.put(JournalRecord(task=TASK, fence=2, state=State.READY, report=failed))
        before = journal.records(State.READY)

    async with open_journal(tmp_path / "journal.db", clock=clock) as journal:
        assert journal.records(State.READY) == before
        assert journal.records(State.STORED) == []
        assert journal.owed_bytes == 100


async def test_deleted_outcome_stays_deleted_after_restart(tmp_path: Path, clock: Clock) -> None:
    async with open_journal(tmp_path / "journal.db", clock=clock) as journal:
        await journal.put(ready(1))
        journal.delete(ready(1).task, 1)
        assert len(journal) == 0

    async with open_journal(tmp_path / "journal.db", clock=clock) as journal:
        assert len(journal) == 0


async def test_accepted_result_is_available_to_later_term_until_settled(tmp_path: Path, clock: Clock) -> None:
    async with open_journal(tmp_path / "journal.db", clock=clock) as journal:
        for number in (1, 2):
            await journal.put(ready(number))
            journal.mark_accepted(ready(number).task, number, term=5)
        assert journal.accepted_before(5) == []
        assert [record.fence for record in journal.accepted_before(6)] == [1, 2]

    async with open_journal(tmp_path / "journal.db", clock=clock) as journal:
        first, second = journal.accepted_before(6)
        assert first == attrs.evolve(ready(1, state=State.STORED), ran_s=0.0, written_at=clock())
        await journal.put(first)
        assert journal.accepted_before(6) == [second]  # the first is pending again
        journal.mark_accepted(first.task, first.fence, term=6)
        await journal.put(second)
        journal.delete(second.task, second.fence)  # rejected
        assert journal.accepted_before(6) == []

    async with open_journal(tmp_path / "journal.db", clock=clock) as journal:
        assert [record.fence for record in journal.accepted_before(7)] == [1]


async def test_legacy_record_without_report_can_be_accepted(tmp_path: Path, clock: Clock) -> None:
    async with open_journal(tmp_path / "journal.db", clock=clock) as journal:
        old = attrs.evolve(ready(1, state=State.STORED), report=None)
        await journal.put(old)
        journal.mark_accepted(old.task, old.fence, term=0)
        await journal.put(ready(2))

    async with open_journal(tmp_path / "journal.db", clock=clock) as journal:
        assert [record.fence for record in journal.records(State.READY)] == [2]
        assert journal.records(State.STORED) == journal.accepted_before(1) == []


async def test_accepted_result_in_newer_format_is_skipped(tmp_path: Path, clock: Clock) -> None:
    path = tmp_path / "journal.db"
    async with open_journal(path, clock=clock) as journal:
        for number in (1, 2):
            await journal.put(ready(number))
            journal.mark_accepted(ready(number).task, number, term=0)
    with closing(sqlite3.connect(path)) as file, file:
        file.execute("""UPDATE taken SET report = '{"news": 1}' WHERE fence = 1""")

    async with open_journal(path, clock=clock) as journal:
        assert [record.fence for record in journal.accepted_before(1)] == [2]


async def test_only_recent_accepted_results_are_retained(
    tmp_path: Path, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(journal_module, "MAX_ACCEPTED", 2)
    for _ in range(2):
        async with open_journal(tmp_path / "journal.db", clock=clock) as journal:
            for number in range(1, 5):
                await journal.put(ready(number))
                journal.mark_accepted(ready(number).task, number, term=0)
            assert [record.fence for record in journal.accepted_before(1)] == [3, 4]


@pytest.mark.slow
def test_outcome_survives_sigkill_after_put(tmp_path: Path) -> None:
    program = """
import os, pathlib, sys, trio
from swarm.protocol.poll import Done
from swarm.worker.outbox.journal import open_journal
from swarm.worker.outbox.records import JournalRecord, State
async def main():
    async with open_journal(pathlib.Path(sys.argv[1]), clock=lambda: 0.0) as journal:
        await journal.put(JournalRecord(task=sys.argv[2], fence=7, state=State.READY, report=Done(
            task=sys.argv[2], fence=7, cid=sys.argv[3])))
        os.kill(os.getpid(), 9)
trio.run(main)
"""
    path = tmp_path / "journal.db"
    process = subprocess.run([sys.executable, "-c", program, str(path), TASK, CID], check=False)
    assert process.returncode == -9

    async def read() -> list[JournalRecord]:
        async with open_journal(path, clock=lambda: 0.0) as journal:
            return journal.records(State.READY)

    (record,) = trio.run(read)
    assert (record.task, record.fence) == (TASK, 7)


async def test_content_is_recovered_unless_it_is_corrupt(tmp_path: Path, clock: Clock) -> None:
    (block,), (other,) = compress_file(b"tea"), compress_file(b"coffee")
    async with open_journal(tmp_path / "journal.db", clock=clock) as journal:
        await journal.put(attrs.evolve(ready(1), blocks=(block,)))
        await journal.put(attrs.evolve(ready(2), blocks=(attrs.evolve(block, frame=other.frame),)))

    async with open_journal(tmp_path / "journal.db", clock=clock) as journal:
        assert [record.blocks for record in journal.records(State.READY)] == [(block,)]
        assert journal.frame_bytes == len(block.frame)


async def test_write_ahead_log_is_bounded(tmp_path: Path, clock: Clock) -> None:
    async def write(first: int) -> None:
        for number in range(first, first + CHECKPOINT_AFTER):
            await journal.put(ready(number))
            journal.delete(ready(number).task, number)
            await trio.lowlevel.checkpoint()

    async with open_journal(tmp_path / "journal.db", clock=clock) as journal:
        async with trio.open_nursery() as nursery:
            for writer in range(4):
                nursery.start_soon(write, 1 + writer * CHECKPOINT_AFTER)
        assert (tmp_path / "journal.db-wal").stat().st_size < 3 * CHECKPOINT_AFTER * 4096
        assert journal.owed_bytes == 0

    async with open_journal(tmp_path / "journal.db", clock=clock) as journal:
        assert len(journal) == 0


async def test_record_survives_delete_followed_by_put(tmp_path: Path, clock: Clock) -> None:
    async with open_journal(tmp_path / "journal.db", clock=clock) as journal:
        await journal.put(ready(1))
        journal.delete(ready(1).task, 1)
        await journal.put(ready(1))

    async with open_journal(tmp_path / "journal.db", clock=clock) as journal:
        assert journal.get(ready(1).task, 1) is not None


async def test_retained_result_is_found_by_task(tmp_path: Path, clock: Clock) -> None:
    async with open_journal(tmp_path / "journal.db", clock=clock) as journal:
        assert journal.result_of(ready(1).task) is None
        await journal.keep(ready(1))
        retained = journal.result_of(ready(1).task)

    assert retained is not None
    assert retained.state is State.KEPT


async def test_retained_results_expire(tmp_path: Path, clock: Clock) -> None:
    async with open_journal(tmp_path / "journal.db", clock=clock) as journal:
        await journal.keep(ready(1))
        clock.now += RETENTION_S + 1
        await journal.keep(ready(2))

        assert [record.fence for record in journal.records(State.KEPT)] == [2]


async def test_retained_results_are_limited(tmp_path: Path, clock: Clock) -> None:
    async with open_journal(tmp_path / "journal.db", clock=clock) as journal:
        async with trio.open_nursery() as nursery:
            for number in range(MAX_RETAINED):
                nursery.start_soon(journal.put, ready(number + 1, state=State.KEPT))
        clock.now += 1
        await journal.keep(ready(MAX_RETAINED + 1))

        assert len(journal.records(State.KEPT)) == MAX_RETAINED
        assert journal.result_of(ready(MAX_RETAINED + 1).task) is not None


async def test_unreported_outcomes_never_expire(tmp_path: Path, clock: Clock) -> None:
    async with open_journal(tmp_path / "journal.db", clock=clock) as journal:
        await journal.put(ready(1))
        await journal.put(ready(2, state=State.STORED))
    clock.now += 30 * 86_400

    async with open_journal(tmp_path / "journal.db", clock=clock) as journal:
        assert len(journal) == 2


async def test_corrupt_journal_is_reported_and_not_modified(tmp_path: Path, clock: Clock) -> None:
    path = tmp_path / "journal.db"
    path.write_bytes(b"not a database, but long enough to be looked at" * 30)
    before = path.read_bytes()

    with pytest.raises(ConfigurationError, match=r"journal\.db"):
        async with open_journal(path, clock=clock):
            pass

    assert path.read_bytes() == before


async def test_journal_files_are_owner_only(tmp_path: Path, clock: Clock) -> None:
    async with open_journal(tmp_path / "journal.db", clock=clock):
        assert {path.stat().st_mode & 0o077 for path in list(tmp_path.iterdir())} == {0}  # noqa: ASYNC240
