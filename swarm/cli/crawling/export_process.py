"""The process that writes a scheduled run to its output, started by ``rendezvous.schedules.deliveries``.

It reads an ``ExportRequest`` from stdin and writes a ``DeliveryView`` to stdout. Nobody watches it, so it is stricter
than ``swarm results -o``: a bad run is not written even to a new file, where it would pass for a good one.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from functools import partial
from typing import Any, Final

import attrs

from swarm.cli.options.output import without_ids
from swarm.cli.output import number_of
from swarm.client import Client, Result
from swarm.crawler.links.skips import PAGINATION_ENDS
from swarm.crawler.outputs.guard import has_values
from swarm.crawler.outputs.saving import default_rows, save
from swarm.crawler.outputs.target import ARCHIVE_FORMATS, Target, read_target
from swarm.crawler.outputs.verdict import NO_ROWS, Evidence, is_gap
from swarm.errors import BadRun, SwarmError
from swarm.model import Status
from swarm.process.platform import exit_with_parent
from swarm.protocol.deliveries import DeliveryState, DeliveryView, ExportRequest
from swarm.storage.outfile import clean_up_on_signals
from swarm.wire import JobView, decode, encode

__all__: list[str] = []

#: The root's requests take priority over an export.
NICENESS: Final = 10


class _Unreadable(Exception):
    """A stored result cannot be read, perhaps only for now."""


def export(request: ExportRequest) -> DeliveryView:
    """Write a finished run, and return the outcome."""
    outcome, output = partial(DeliveryView, location=request.name), request.output
    try:
        target = attrs.evolve(read_target(output.location, output.format, table=output.table), name=request.name)
        with Client(request.url, request.key) as client:
            if not request.force and (flaw := _find_flaw(client, request.job, target)):
                return outcome(state=DeliveryState.WITHHELD, detail=flaw)
            gaps = _Gaps(request)
            write = partial(save, rows=gaps.select_rows, each=gaps.record, force=request.force, save_downloads=False)
            rows = write(client, request.job, target)
            _sync(target)
            missing, notes = gaps.describe(client.job(request.job))
    except BadRun as exc:
        return outcome(state=DeliveryState.WITHHELD, detail=str(exc))
    except _Unreadable as exc:
        return outcome(state=DeliveryState.FAILED, detail=str(exc))
    except (SwarmError, OSError) as exc:
        detail = f"cannot write {request.name}; the operator can see the error"
        return outcome(state=DeliveryState.FAILED, detail=detail, error=str(exc))
    state = DeliveryState.INCOMPLETE if missing else DeliveryState.DELIVERED
    return outcome(state=state, rows=rows, detail=", ".join([*missing, *notes]) or None)


def _sync(target: Target) -> None:
    """Make a new file survive a power failure, because the root may delete the job once it is delivered."""
    if target.has_content:
        for path in (target.location, os.path.dirname(target.location)):
            descriptor = os.open(path, os.O_RDONLY)
            try:
                os.fsync(descriptor)
            finally:
                os.close(descriptor)


def _find_flaw(client: Client, job: str, target: Target) -> str | None:
    """Return the reason not to write a run, if there is one."""
    if cancelled := client.job(job).counts.get(Status.CANCELLED):
        return f"the run was cancelled with {number_of(cancelled, 'task')} left"
    for warning in client.warnings(job):
        if warning.is_bad_run:
            return warning.message.removeprefix("bad run: ")
    has_data = partial(_has_data, is_archive=target.format in ARCHIVE_FORMATS)
    return None if any(map(has_data, client.results(job))) else "the run produced no rows"


def _has_data(result: Result, *, is_archive: bool) -> bool:
    if result.problem is not None:
        raise _Unreadable(_describe_problem(result))
    if is_archive:
        return result.manifest is not None
    return has_values(result.records) if result.records else any(default_rows(result))


def _describe_problem(result: Result) -> str:
    return f"cannot read the result of task {result.task}: {result.problem}"


class _Gaps:
    """A row filter that also records what is missing from a delivery."""

    def __init__(self, request: ExportRequest) -> None:
        self._request = request
        self._evidence = Evidence()
        self._files: set[str] = set()

    def select_rows(self, result: Result) -> Iterator[dict[str, Any]]:
        return without_ids(default_rows(result), self._request.output.no_ids)

    def record(self, result: Result) -> None:
        if result.problem is not None and not self._request.force:
            raise _Unreadable(_describe_problem(result))
        self._evidence.record(result)
        self._files.update(result.files)

    def describe(self, job: JobView) -> tuple[list[str], list[str]]:
        """Return the gaps that make the delivery incomplete, and those that do not."""
        verdict = self._evidence.judge(job, job.warnings)
        # A run without rows is written only by force.
        missing = [gap.cause for gap in verdict.gaps if gap.reason != NO_ROWS]
        # A site can outgrow a limit long after the schedule was made.
        missing += [f"the crawl reached {limit}" for limit in verdict.limits if limit.startswith("--max-pages")]
        if self._files:
            missing.append(f"{number_of(len(self._files), 'file')} not written to the output")
        if self._request.is_truncated:
            missing.append("part of the URL list was not submitted")
        notes = [gap.cause for gap in verdict.dead_links]
        if crawl := job.crawl:
            ends = (end for end in crawl.left_out if end in PAGINATION_ENDS and not is_gap(end, crawl.rules))
            notes += [f"pagination ended because {PAGINATION_ENDS[end]}" for end in ends]
        return missing, notes


def main() -> None:
    exit_with_parent(int(sys.argv[1]))
    os.nice(NICENESS)
    with clean_up_on_signals(), open(os.dup(sys.stdout.fileno()), "wb") as response:
        os.dup2(sys.stderr.fileno(), sys.stdout.fileno())  # a library's output must not corrupt the response
        response.write(encode(export(decode(sys.stdin.buffer.read(), ExportRequest))))


if __name__ == "__main__":
    main()
