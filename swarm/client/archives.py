"""Requests for the task list and the summary of a job archive."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.client.connection import Connection
from swarm.model import JobId
from swarm.protocol.archives import ArchivePage


def list_archive(connection: Connection, job: JobId) -> Iterator[ArchivePage]:
    """Yield the pages of a finished job's task list."""
    path = f"/v1/jobs/{job}/archive"
    page = connection.call("GET", path, ArchivePage)
    yield page
    while page.next is not None:
        page = connection.call("GET", path, ArchivePage, params={"cursor": page.next})
        yield page
