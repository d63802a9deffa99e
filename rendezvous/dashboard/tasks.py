"""One task: its life, why it waits, what it gave."""

from __future__ import annotations

from typing import Any

from rendezvous.api.requester.tasks import WhyView, why_waits
from rendezvous.api.resources import Door
from rendezvous.dashboard.page import Page, PageRequest
from rendezvous.dashboard.rows import columns_of
from rendezvous.ledger.reader import LedgerReader
from rendezvous.stored_rows import Place, read_rows
from swarm import wire
from swarm.model import TERMINAL, Refusal, RefusalCode, Status
from swarm.wire import TaskView

A_PAGE = 50
#: Of what a task gave.
ROWS_SHOWN = 20


async def task(door: Door, request: PageRequest) -> Page | Refusal:
    """One task."""
    id_, now = request.path("id"), door.wall()

    def look(reader: LedgerReader) -> tuple[TaskView, Any] | None:
        view = reader.task(id_, now=now)
        return None if view is None else (view, reader.history(id_))

    found = await door.ledger.read(look)
    if found is None:
        return Refusal(RefusalCode.NOT_FOUND, f"there is no task {id_[:40]}")
    view, history = found
    why = None if Status(view.status) in TERMINAL else await why_waits(door, id_, None)
    rows = []
    if view.status == Status.COMPLETED and view.result is not None:
        page = await read_rows(door.ledger, door.store, view.job, at=Place(id_), limit=ROWS_SHOWN)
        rows = [row for row in page.rows if row["_task"] == id_]
    return Page(
        "task.html",
        {
            "task": view,
            "history": history,
            "why": why if isinstance(why, WhyView) else None,
            "rows": rows,
            "columns": columns_of(rows),
            "has_ended": Status(view.status) in TERMINAL,
        },
    )


async def tasks(door: Door, request: PageRequest) -> Page:
    """A page of tasks; the address may choose a job, a state, and of a job's failed ones a reason."""
    job, state, reason = request.query("job"), request.query("status"), request.query("reason")
    cursor, status = request.query("cursor") or None, Status(state) if state in set(Status) else None

    def look(reader: LedgerReader) -> wire.Page:
        if job and reason:
            return reader.failed_for(job, reason, cursor, A_PAGE)
        return reader.tasks(None, job or None, status, cursor, A_PAGE)

    page = await door.ledger.read(look)
    chosen = {"job": job, "status": "failed" if reason else state, "reason": reason}
    return Page("tasks.html", {"tasks": page.items, "next": page.next, "statuses": list(map(str, Status)), **chosen})
