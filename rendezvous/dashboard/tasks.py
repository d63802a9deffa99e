"""The task list and task detail pages."""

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
ROWS_SHOWN = 20


async def task(door: Door, request: PageRequest) -> Page | Refusal:
    """Show a task's timeline and rows, and the reason why it is waiting."""
    task_id, now = request.path("id"), door.wall()

    def load(reader: LedgerReader) -> tuple[TaskView, Any] | None:
        view = reader.task(task_id, now=now)
        return None if view is None else (view, reader.history(task_id))

    loaded = await door.ledger.read(load)
    if loaded is None:
        return Refusal(RefusalCode.NOT_FOUND, f"task {task_id[:40]} not found")
    view, history = loaded
    diagnosis = None if Status(view.status) in TERMINAL else await why_waits(door, task_id, None)
    rows = []
    if view.status == Status.COMPLETED and view.result is not None:
        page = await read_rows(door.ledger, door.store, view.job, at=Place(task_id), limit=ROWS_SHOWN)
        rows = [row for row in page.rows if row["_task"] == task_id]
    return Page(
        "task.html",
        {
            "task": view,
            "history": history,
            "diagnosis": diagnosis if isinstance(diagnosis, WhyView) else None,
            "rows": rows,
            "columns": columns_of(rows),
            "is_finished": Status(view.status) in TERMINAL,
        },
    )


async def tasks(door: Door, request: PageRequest) -> Page:
    """List tasks, optionally filtered by job, status or, within a job, failure reason."""
    job, state, reason = request.query("job"), request.query("status"), request.query("reason")
    cursor, status = request.query("cursor") or None, Status(state) if state in set(Status) else None

    def load(reader: LedgerReader) -> wire.Page:
        if job and reason:
            return reader.failed_for(job, reason, cursor, A_PAGE)
        return reader.tasks(None, job or None, status, cursor, A_PAGE)

    page = await door.ledger.read(load)
    filters = {"job": job, "status": "failed" if reason else state, "reason": reason}
    return Page("tasks.html", {"tasks": page.items, "next": page.next, "statuses": list(map(str, Status)), **filters})
