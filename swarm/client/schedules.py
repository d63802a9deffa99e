"""The schedule methods of ``swarm.client.Client``."""

from __future__ import annotations

import re
import uuid
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any
from urllib.parse import quote

from swarm.client.connection import Connection
from swarm.client.submissions import chunks, common_fields, new_job_fields
from swarm.errors import MalformedInput
from swarm.model import JobId, Settle
from swarm.protocol.deliveries import Redelivery, ScheduleOutput
from swarm.protocol.schedules import MAX_PARTS, SCHEDULE_NAME, AfterDowntime, Overlap, RunView, ScheduleView
from swarm.wire import AcceptedBy, CrawlRules, NewTask, OnDrop, RequestOptions, encode


class ScheduleCalls:
    """A mixin for managing schedules. Its requests are safe to retry."""

    _connection: Connection

    def schedules(self) -> Iterator[ScheduleView]:
        """Iterate over your schedules, oldest first. Operators see all schedules."""
        return self._connection.paginate("/v1/schedules", ScheduleView)

    def schedule(self, name: str) -> ScheduleView:
        """Return a schedule.

        Args:
            name: The name of one of your schedules, or the ID or ``OWNER/NAME`` of any schedule that you can see.
        """
        return self._connection.call("GET", _path(name), ScheduleView)

    def schedule_runs(self, name: str) -> Iterator[RunView]:
        """Iterate over a schedule's runs, newest first."""
        return self._connection.paginate(f"{_path(name)}/runs", RunView)

    def add_schedule(
        self,
        name: str,
        cron: str,
        tasks: Iterable[NewTask],
        *,
        timezone: str = "UTC",
        after_downtime: AfterDowntime = AfterDowntime.ONCE,
        overlap: Overlap = Overlap.SKIP,
        output: str | ScheduleOutput | None = None,
        **job_options: Any,
    ) -> ScheduleView:
        """Create a schedule that submits a job periodically.

        Args:
            name: A name made of letters, digits, ``_``, ``.`` and ``-``. It is also the default name of each job.
            cron: A cron expression (minute, hour, day of month, month, day of week), or a shortcut such as ``@daily``.
            tasks: The tasks to submit on each run.
            timezone: The time zone of ``cron``, such as ``Europe/Berlin``.
            after_downtime: The policy for runs that were missed while the root was down.
            overlap: The policy for a run that is due while the previous one is still running.
            output: Where the root writes each run: a file on the root, ``s3://BUCKET/KEY`` or
                ``postgresql://HOST/DATABASE`` that the operator allows. ``{date}`` or ``{time}`` in a file name gives
                each run its own file. Pass a ``ScheduleOutput`` to choose the format or table.
            job_options: ``job_name``, and these arguments of ``submit``: ``budget_wei``, ``settle``, ``crawl``,
                ``request``, ``on_drop``, ``acceptance``, ``trusted_only`` and ``trust_all_workers``.

        Returns:
            The new schedule.

        Raises:
            MalformedInput: The name is invalid, or there are no tasks or too many.
            ApiError: The name is already in use, or the root rejected the timing, the tasks or the output.
        """
        if not re.match(SCHEDULE_NAME, name):
            raise MalformedInput(f"invalid schedule name {name!r}: use letters, digits, _, . and -, as in my-shop")
        first, *rest = _build_submissions(tasks, **job_options)
        timing = {"cron": cron, "timezone": timezone, "after_downtime": after_downtime, "overlap": overlap}
        body = encode({"name": name, **timing, "submission": first, "paused": bool(rest), "output": _to_output(output)})
        view = self._connection.call("POST", "/v1/schedules", ScheduleView, body=body)
        return self._upload_parts(name, rest, paused=False) if rest else view

    def change_schedule(
        self,
        name: str,
        *,
        cron: str | None = None,
        timezone: str | None = None,
        after_downtime: AfterDowntime | None = None,
        overlap: Overlap | None = None,
        paused: bool | None = None,
        tasks: Iterable[NewTask] | None = None,
        output: str | ScheduleOutput | None = None,
        no_output: bool = False,
        **job_options: Any,
    ) -> ScheduleView:
        """Update, pause or resume a schedule. Omitted settings are unchanged.

        Args:
            name: The schedule's name.
            cron: A new cron expression.
            timezone: A new time zone.
            after_downtime: A new policy for missed runs.
            overlap: A new policy for overlapping runs.
            paused: True to pause the schedule, False to resume it.
            tasks: New tasks. They replace the schedule's whole job, including its options.
            output: A new output, as in ``add_schedule``. Runs that have not been delivered yet go there too.
            no_output: Stop writing runs to an output.
            job_options: The options for ``tasks``, as in ``add_schedule``.

        Returns:
            The updated schedule.

        Raises:
            ApiError: The schedule does not exist, or the root rejected the timing, the tasks or the output.
        """
        if tasks is None and job_options.get("trusted_only"):
            raise MalformedInput("trusted_only belongs to the schedule's job; pass its tasks too")
        parts = [] if tasks is None else _build_submissions(tasks, **job_options)
        first, rest = next(iter(parts), None), parts[1:]
        if rest and paused is None:
            paused = self.schedule(name).paused_at is not None
        timing = {"cron": cron, "timezone": timezone, "after_downtime": after_downtime, "overlap": overlap}
        changes: dict[str, object] = {**timing, "paused": True if rest else paused, "submission": first}
        changes |= {"output": _to_output(output), "no_output": no_output or None}
        body = encode({field: value for field, value in changes.items() if value is not None})
        view = self._connection.call("POST", _path(name), ScheduleView, body=body)
        return self._upload_parts(name, rest, paused=bool(paused)) if rest else view

    def _upload_parts(self, name: str, rest: Sequence[Mapping[str, Any]], *, paused: bool) -> ScheduleView:
        """Upload the remaining submissions. The schedule stays paused until then, so that no run is incomplete."""
        for number, submission in enumerate(rest, 1):
            body = encode({"number": number, "submission": submission})
            self._connection.call("POST", f"{_path(name)}/parts", dict[str, Any], body=body)
        return self.schedule(name) if paused else self.change_schedule(name, paused=False)

    def run_schedule(self, name: str) -> JobId:
        """Start an extra run now and return its job ID."""
        headers = {"Idempotency-Key": uuid.uuid4().hex}
        return str(self._connection.call("POST", f"{_path(name)}/run", dict[str, Any], headers=headers)["job"])

    def deliver_run(self, name: str, job: JobId | None = None, *, force: bool = False) -> None:
        """Make the root write a run to the schedule's output again. ``schedule_runs`` reports the outcome.

        Args:
            name: The schedule's name.
            job: The run's job ID. Defaults to the latest run.
            force: Write the run even if it is bad, empty, cancelled or older than the output's contents.
        """
        body = encode(Redelivery(job=job, force=force))
        self._connection.call("POST", f"{_path(name)}/deliver", dict[str, Any], body=body)

    def remove_schedule(self, name: str) -> None:
        """Delete a schedule. Its jobs are kept."""
        self._connection.call("DELETE", _path(name), dict[str, Any])


def _path(name: str) -> str:
    return f"/v1/schedules/{quote(name, safe='')}"


def _to_output(output: str | ScheduleOutput | None) -> ScheduleOutput | None:
    return ScheduleOutput(location=output) if isinstance(output, str) else output


def _build_submissions(
    tasks: Iterable[NewTask],
    *,
    job_name: str | None = None,
    budget_wei: int | None = None,
    settle: Settle | None = None,
    crawl: CrawlRules | None = None,
    request: RequestOptions | None = None,
    on_drop: OnDrop | None = None,
    acceptance: AcceptedBy | None = None,
    trusted_only: bool = False,
    trust_all_workers: bool = False,
) -> list[dict[str, Any]]:
    """Split a run into submissions. The first one creates the job."""
    job_fields = new_job_fields(
        name=job_name, budget_wei=budget_wei, settle=settle, crawl=crawl, on_drop=on_drop, acceptance=acceptance
    )
    common = common_fields(request=request, trusted_only=trusted_only, trust_all_workers=trust_all_workers)
    parts = [
        {"tasks": chunk, **(job_fields if number == 0 else {}), **common} for number, chunk in enumerate(chunks(tasks))
    ]
    if not parts:
        raise MalformedInput("a schedule needs at least one task")
    if len(parts) > MAX_PARTS:
        raise MalformedInput(
            f"too many tasks: they need {len(parts)} submissions, and a schedule can store at most {MAX_PARTS}"
        )
    return parts
