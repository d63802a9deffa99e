"""Messages about the delivery of scheduled runs, and the names of their output files."""

from __future__ import annotations

import enum
from datetime import datetime
from typing import Annotated, Final

from msgspec import Meta

from swarm.model import JobId
from swarm.system.text.counts import number_of
from swarm.wire import Request, Response

#: The ``strftime`` format of each placeholder in an output's name.
PLACEHOLDERS: Final = {"{date}": "%Y-%m-%d", "{time}": "%Y-%m-%dT%H-%M-%S"}


class ScheduleOutput(Request, frozen=True):
    """The place to which the root writes each run of a schedule.

    ``location`` is a file on the root, ``s3://BUCKET/KEY`` or ``postgresql://HOST/DATABASE``, and must be allowed by
    the operator. In a file name or key, ``{date}`` and ``{time}`` stand for the run's due time, and give each run its
    own file.
    """

    location: Annotated[str, Meta(min_length=1, max_length=900)]
    #: By default, the extension selects the format.
    format: Annotated[str, Meta(max_length=20)] | None = None
    #: The table name, for a database.
    table: Annotated[str, Meta(max_length=63)] = "pages"
    #: Omit the ``_task`` and ``_cid`` columns.
    no_ids: bool = False


class DeliveryState(enum.StrEnum):
    """The progress of writing a run to its output."""

    #: The run has not finished, or is being written.
    PENDING = "pending"
    #: The last attempt failed. The root keeps retrying.
    FAILED = "failed"
    DELIVERED = "delivered"
    #: The run was written, but some of its pages or fields are missing.
    INCOMPLETE = "incomplete"
    #: The run was not written because it is bad, empty or cancelled.
    WITHHELD = "withheld"
    #: The run was not written because a later run is already in the same file or table.
    SUPERSEDED = "superseded"


class DeliveryView(Response, frozen=True):
    """The delivery of one run."""

    state: DeliveryState
    location: str
    #: The number of rows written, or of pages for a web archive.
    rows: int | None = None
    #: What is or may be missing, or why the run was not written.
    detail: str | None = None
    #: The error from the file system, bucket or database. Only operators see it, because it can name their accounts.
    #: For a delivered run, the reason for an alert.
    error: str | None = None

    @property
    def summary(self) -> str:
        """A description for people."""
        rows = f"{number_of(self.rows or 0, 'row')} in {self.location}"
        return {
            DeliveryState.PENDING: f"will be written to {self.location}",
            DeliveryState.FAILED: f"delivery failed, retrying: {self.error or self.detail}",
            DeliveryState.DELIVERED: rows + (f" ({self.detail})" if self.detail else ""),
            DeliveryState.INCOMPLETE: f"incomplete: {self.detail}; {rows}",
        }.get(self.state, f"not delivered: {self.detail}")


class Redelivery(Request, frozen=True):
    """A request to write a run to its schedule's output again."""

    #: The run's job ID. Defaults to the latest run.
    job: Annotated[str, Meta(max_length=36)] | None = None
    #: Write the run even if it is bad, empty, cancelled, partly unreadable or older than the output's contents.
    force: bool = False


class ExportRequest(Request, frozen=True, kw_only=True):
    """The input of the root's export process. ``output`` has the real location, which may contain a password."""

    url: str
    key: str
    job: JobId
    output: ScheduleOutput
    #: The output's name in messages.
    name: str
    force: bool
    #: Some of the run's tasks were never submitted.
    is_truncated: bool


def expand_placeholders(location: str, due: datetime, number: int = 1) -> str:
    """Return a run's output name. Runs that would get the same name are numbered, as in ``shop-2026-01-31_2.csv``."""
    suffix = f"_{number}" if number > 1 else ""
    for placeholder, pattern in PLACEHOLDERS.items():
        location = location.replace(placeholder, due.strftime(pattern) + suffix)
    return location


def has_placeholders(location: str) -> bool:
    return any(placeholder in location for placeholder in PLACEHOLDERS)
