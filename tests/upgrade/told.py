"""What an older release said of its data, compared with what today's says (``store.py`` wrote it)."""

from __future__ import annotations

import gzip
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import attrs
import msgspec
from rendezvous.ledger.engine import open_reading_engine

from rendezvous.ledger.reader import LedgerReader

#: A task that waits for its next attempt goes on by itself, whenever the data is opened.
GOES_ON: Final = ("status", "not_before")


@attrs.frozen
class Told:
    """Each thing by its name; tasks and their moves by id."""

    things: Mapping[str, Any]
    tasks: Mapping[str, Mapping[str, Any]]
    moves: Mapping[str, list[str]]

    @classmethod
    def read(cls, file: Path) -> Told:
        """Read what ``store.py`` wrote."""
        things: dict[str, Any] = {}
        tasks: dict[str, Any] = {}
        moves: dict[str, list[str]] = {}
        with gzip.open(file, "rb") as lines:
            for line in lines:
                said = msgspec.json.decode(line)
                if "task" in said:
                    tasks[said["task"]["id"]] = said["task"]
                    moves[said["task"]["id"]] = said["moves"]
                else:
                    things |= said
        return cls(things, tasks, moves)

    def job(self, name: str) -> str:
        """The id of a job."""
        return next(str(job["id"]) for job in self.things["jobs"] if job["name"] == name)

    def tasks_of(self, name: str) -> list[str]:
        """The ids of a job's tasks."""
        job = self.job(name)
        return [task for task, said in self.tasks.items() if said["job"] == job]


def check(told: Told, location: str) -> None:
    """Everything that was told is in the ledger, and nothing else.

    Raises:
        AssertionError: something is missing, more, or another.
    """
    engine = open_reading_engine(location)
    reader = LedgerReader(engine)
    try:
        _check_tasks(told, reader)
        _check_things(told, reader)
    finally:
        engine.dispose()


def _check_tasks(told: Told, reader: LedgerReader) -> None:
    backing_off = told.job("backing_off")
    seen: set[str] = set()
    cursor: str | None = None
    while True:
        page = reader.tasks(cursor=cursor, limit=500)
        for task in map(plain, page.items):
            assert task["id"] not in seen, task
            seen.add(task["id"])
            before = told.tasks[task["id"]]
            ignored = GOES_ON if task["job"] == backing_off else ()
            changed = {
                name: (said, task.get(name))
                for name, said in before.items()
                if name not in ignored and without_new_fields(task.get(name), said) != said
            }
            assert not changed, (task["id"], changed)
        cursor = page.next
        if cursor is None:
            break
    assert seen == told.tasks.keys()
    moves: dict[str, list[str]] = {}
    after = 0
    while events := reader.events_after(after):
        for event in events:
            moves.setdefault(event.task, []).append(event.move)
        after = events[-1].id
    assert all(moves[task][: len(said)] == said for task, said in told.moves.items())


def _check_things(told: Told, reader: LedgerReader) -> None:
    at, payer = told.things["at"], told.things["sender"]["address"]
    now = {
        "pauses": reader.pauses(),
        "quarantines": reader.quarantines(now=at),
        "acts": reader.acts(),
        "allowances": [reader.allowance(owner) for owner in ("alice", "bob")],
        "sender": reader.sender(payer),
        "intents": reader.intents(payer),
        "channels": reader.channels(payer),
    }
    for name, found in now.items():
        assert without_new_fields(plain(found), told.things[name]) == told.things[name], name
    jobs = {job.id: job for job in reader.jobs(limit=1_000).items}
    assert {job: found.total for job, found in jobs.items()} == {job["id"]: job["total"] for job in told.things["jobs"]}


def plain(value: Any) -> Any:
    """A value as its JSON reads."""
    return msgspec.json.decode(msgspec.json.encode(value))


def without_new_fields(current: Any, recorded: Any) -> Any:
    """Remove from a JSON value, at any depth, the fields that its recorded counterpart lacks."""
    if isinstance(current, dict) and isinstance(recorded, dict):
        return {name: without_new_fields(value, recorded[name]) for name, value in current.items() if name in recorded}
    if isinstance(current, list) and isinstance(recorded, list) and len(current) == len(recorded):
        return list(map(without_new_fields, current, recorded))
    return current
