"""Requests for the task list and the summary of a job archive."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from swarm.api.connection import UNSUPPORTED_STATUSES, Connection
from swarm.errors import ApiError, SwarmError
from swarm.model import JobId
from swarm.protocol.archives import NO_TASKS, ArchivePage, describe_task, extend_digest, summarize_job
from swarm.wire import JobView, ResultView, TaskView, encode


def list_archive(connection: Connection, job: JobId) -> Iterator[ArchivePage]:
    """Yield the pages of a finished job's task list. An older root gives an unsigned summary."""
    path = f"/v1/jobs/{job}/archive"
    try:
        page = connection.call("GET", path, ArchivePage)
    except ApiError as exc:
        if exc.status not in UNSUPPORTED_STATUSES:
            raise
        yield from _list_unsigned(connection, job)
        return
    yield page
    while page.next is not None:
        page = connection.call("GET", path, ArchivePage, params={"cursor": page.next})
        yield page


def _list_unsigned(connection: Connection, job: JobId) -> Iterator[ArchivePage]:
    digest = NO_TASKS
    views = connection.paginate("/v1/tasks", TaskView, {"job": job})
    for number, result in enumerate(connection.paginate(f"/v1/jobs/{job}/results", ResultView), 1):
        if (view := next(views, None)) is None or view.id != result.task:
            raise SwarmError(f"job {job} changed during the export", hint="try again when it has finished")
        # Only the list of results has repaired manifests, and the oldest roots report no positions.
        view = msgspec.structs.replace(view, result=result.result, position=result.position or number)
        task = encode(describe_task(view))
        digest = extend_digest(digest, [task])
        yield ArchivePage((msgspec.Raw(task),))
    yield ArchivePage((), summary=summarize_job(connection.call("GET", f"/v1/jobs/{job}", JobView), digest))
