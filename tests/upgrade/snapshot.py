"""Comparison of a ledger with the snapshot that ``store.py`` recorded in an older release."""

from __future__ import annotations

import gzip
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import attrs
import msgspec
from sqlalchemy import text

from rendezvous.apps.table import LEDGER_HOOKS
from rendezvous.ledger.db.engine import open_engine, open_reading_engine
from rendezvous.ledger.money.reader import MoneyReader
from rendezvous.ledger.reader import LedgerReader
from swarm.model import Status
from swarm.wire.tasks import DEFAULT_EXPIRY_S

#: Fields that change when a task's retry becomes due.
RETRY_FIELDS: Final = ("status", "not_before")


@attrs.frozen
class Snapshot:
    """Recorded ledger contents: sections by name, and tasks and their transitions by task ID."""

    sections: Mapping[str, Any]
    tasks: Mapping[str, Mapping[str, Any]]
    moves: Mapping[str, list[str]]

    @classmethod
    def read(cls, file: Path) -> Snapshot:
        sections: dict[str, Any] = {}
        tasks: dict[str, Any] = {}
        moves: dict[str, list[str]] = {}
        with gzip.open(file, "rb") as lines:
            for line in lines:
                entry = msgspec.json.decode(line)
                if "task" in entry:
                    tasks[entry["task"]["id"]] = entry["task"]
                    moves[entry["task"]["id"]] = entry["moves"]
                else:
                    sections |= entry
        return cls(sections, tasks, moves)

    def job(self, name: str) -> str:
        """Return the ID of the job with this name."""
        return next(str(job["id"]) for job in self.sections["jobs"] if job["name"] == name)

    def tasks_of(self, name: str) -> list[str]:
        """Return the IDs of a job's tasks."""
        job = self.job(name)
        return [task for task, entry in self.tasks.items() if entry["job"] == job]


def skip_downtime(location: str) -> None:
    """Make a recorded ledger look as if its root had just stopped, so that a new root moves none of its deadlines.

    Most have their deadlines a century ahead. In the others, tasks would expire unless the root noticed its downtime.
    """
    engine = open_engine(location)
    with engine.begin() as connection:
        if connection.scalar(text("SELECT max(expires_at) FROM tasks")) > time.time() + DEFAULT_EXPIRY_S:
            connection.execute(text("DELETE FROM counters WHERE name = 'ledger_time'"))  # stored since format 5
            connection.execute(text("INSERT INTO counters VALUES ('ledger_time', :now)"), {"now": int(time.time())})
    engine.dispose()


def check(snapshot: Snapshot, location: str) -> None:
    """Assert that the ledger matches the snapshot exactly."""
    engine = open_reading_engine(location)
    reader = LedgerReader(engine, hooks=LEDGER_HOOKS)
    try:
        _check_tasks(snapshot, reader)
        _check_sections(snapshot, reader)
        _check_credit(reader)
    finally:
        engine.dispose()


def _check_credit(reader: LedgerReader) -> None:
    """Each completed task has been credited, whether or not it is archived."""
    completed = reader.counts()[Status.COMPLETED]
    (everyone,) = reader.list_contributors()
    assert everyone.tasks == sum(reader.count_daily_tasks(since_day=0).values()) == completed > 0


def _check_tasks(snapshot: Snapshot, reader: LedgerReader) -> None:
    backing_off = snapshot.job("backing_off")
    seen: set[str] = set()
    cursor: str | None = None
    while True:
        page = reader.tasks(cursor=cursor, limit=500)
        for task in map(to_json, page.items):
            assert task["id"] not in seen, task
            seen.add(task["id"])
            before = snapshot.tasks[task["id"]]
            ignored = RETRY_FIELDS if task["job"] == backing_off else ()
            changed = {
                name: (entry, task.get(name))
                for name, entry in before.items()
                if name not in ignored and without_new_fields(task.get(name), entry) != entry
            }
            assert not changed, (task["id"], changed)
        cursor = page.next
        if cursor is None:
            break
    assert seen == snapshot.tasks.keys()
    moves: dict[str, list[str]] = {}
    after = 0
    while events := reader.events_after(after):
        for event in events:
            moves.setdefault(event.task, []).append(event.move)
        after = events[-1].id
    assert all(moves[task][: len(entry)] == entry for task, entry in snapshot.moves.items())


def _check_sections(snapshot: Snapshot, reader: LedgerReader) -> None:
    at, payer = snapshot.sections["at"], snapshot.sections["sender"]["address"]
    money = MoneyReader(reader)
    now = {
        "pauses": reader.pauses(),
        "quarantines": reader.quarantines(now=at),
        "acts": reader.operations(),
        "allowances": [money.allowance(owner) for owner in ("alice", "bob")],
        "sender": money.sender(payer),
        "intents": money.intents(payer),
        "channels": money.channels(payer),
    }
    if "transactions" in snapshot.sections:  # recorded since format 4
        backlog = money.backlog(payer, now=at)
        now["transactions"] = backlog and backlog.transactions
    for name, actual in now.items():
        assert without_new_fields(to_json(actual), snapshot.sections[name]) == snapshot.sections[name], name
    jobs = {job.id: job for job in reader.jobs(limit=1_000).items}
    assert {job: actual.total for job, actual in jobs.items()} == {
        job["id"]: job["total"] for job in snapshot.sections["jobs"]
    }


def to_json(value: Any) -> Any:
    return msgspec.json.decode(msgspec.json.encode(value))


def without_placeholder_urls(value: Any) -> Any:
    """Remove from a JSON value the ``task://`` URLs that roots up to 0.7.0 invented for some clients."""
    if isinstance(value, dict):
        return {name: without_placeholder_urls(item) for name, item in value.items()}
    if isinstance(value, list):
        return [without_placeholder_urls(item) for item in value if not str(item).startswith("task://")]
    return value


def check_response(current: Any, recorded: Any) -> None:
    """Assert that an API response has all that the recorded one had."""
    assert without_placeholder_urls(without_new_fields(current, recorded)) == without_placeholder_urls(recorded)


def without_new_fields(current: Any, recorded: Any) -> Any:
    """Remove from a JSON value, at any depth, the fields that its recorded counterpart lacks."""
    if isinstance(current, dict) and isinstance(recorded, dict):
        return {name: without_new_fields(value, recorded[name]) for name, value in current.items() if name in recorded}
    if isinstance(current, list) and isinstance(recorded, list) and len(current) == len(recorded):
        return list(map(without_new_fields, current, recorded))
    return current
