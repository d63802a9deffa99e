"""The task list and task detail pages."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from rendezvous.api.requester.tasks import WhyView, explain_task
from rendezvous.api.resources import ApiServer
from rendezvous.dashboard.page import Page, PageRequest
from rendezvous.dashboard.rows import columns_of
from rendezvous.dashboard.stored_rows import RowCursor, read_rows
from rendezvous.errors import task_not_found
from rendezvous.ledger.reader import LedgerReader
from rendezvous.store.manifests import load_manifest
from swarm import wire
from swarm.content.call_reports import decode_report
from swarm.content.manifest import Rendering
from swarm.content.task_names import read_call_number
from swarm.errors import ContentMismatch, MalformedInput
from swarm.eth.descriptions import describe_step, merge_steps
from swarm.model import TERMINAL, Cid, Refusal, Status, Transition, Via

PAGE_SIZE = 50
MAX_ROWS = 20
#: How a task reached its worker.
ROUTES: Final[Mapping[str, str]] = {
    Via.OFFER: "which claimed it after it was offered",
    Via.WANT: "which asked the root for work",
    Via.ASSIGN: "which the root chose",
}


async def task(server: ApiServer, request: PageRequest) -> Page | Refusal:
    """Show a task's timeline and rows, and the reason why it is waiting."""
    task_id, now = request.path("id"), server.wall()

    view, history = await server.ledger.read(lambda reader: (reader.task(task_id, now=now), reader.history(task_id)))
    if view is None:
        return task_not_found(task_id)
    view = await server.money.add_steps(view)
    diagnosis = None if Status(view.status) in TERMINAL else await explain_task(server, task_id, None)
    rows, renderings = [], []
    if view.status == Status.COMPLETED and view.result is not None and "crawler" in server.apps.names:
        page = await read_rows(server.ledger, server.store, view.job, at=RowCursor(task_id), limit=MAX_ROWS)
        rows = [row for row in page.rows if row["_task"] == task_id]
        if view.spec.get("render"):
            renderings = await _load_renderings(server, view.result)
    return Page(
        "task.html",
        {
            "task": view,
            "report": decode_report(view.report),
            "number": read_call_number(view.urls, view.meta),
            "timeline": merge_steps(history, view.payments),
            "describe_step": describe_step,
            "last_grant": next((event for event in reversed(history) if event.move == Transition.GRANT), None),
            "routes": ROUTES,
            "diagnosis": diagnosis if isinstance(diagnosis, WhyView) else None,
            "rows": rows,
            "renderings": renderings,
            "columns": columns_of(rows),
            "is_finished": Status(view.status) in TERMINAL,
        },
    )


async def _load_renderings(server: ApiServer, result: Cid) -> list[Rendering]:
    try:
        manifest = await load_manifest(server.store, result)
    except (ContentMismatch, MalformedInput):  # the result is lost or damaged, so the page has no rows either
        return []
    return [outcome.rendering for outcome in manifest.outcomes if outcome.rendering is not None]


async def tasks(server: ApiServer, request: PageRequest) -> Page:
    """List tasks, optionally filtered by job, status or, within a job, failure reason."""
    job, state, reason = request.query("job"), request.query("status"), request.query("reason")
    cursor, status = request.query("cursor") or None, Status(state) if state in set(Status) else None

    def load(reader: LedgerReader) -> wire.Page:
        if job and reason:
            return reader.failed_for(job, reason, cursor, PAGE_SIZE)
        return reader.tasks(None, job or None, status, cursor, PAGE_SIZE)

    page = await server.ledger.read(load)
    filters = {"job": job, "status": "failed" if reason else state, "reason": reason}
    return Page("tasks.html", {"tasks": page.items, "next": page.next, "statuses": list(map(str, Status)), **filters})
