"""The tables and lines that ``swarm ls`` and ``swarm show`` print for function calls."""

from __future__ import annotations

import sys
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

import click

from swarm.apps.crawler.reports import catalog
from swarm.cli.output import format_advice
from swarm.cli.tables import Short, print_pairs, print_table
from swarm.client.results import list_failed_calls
from swarm.content.call_reports import decode_report
from swarm.content.calls import read_away_s, read_bundle
from swarm.content.task_names import is_call_task, measure_elapsed_s, name_task, read_call_number, read_error
from swarm.model import Status
from swarm.system.text.counts import format_counts
from swarm.system.text.durations import format_run_time, format_time
from swarm.system.text.ids import shorten_address, shorten_id
from swarm.system.text.terminal import escape_line, fit
from swarm.wire import TaskView
from swarm.wire.summaries import CallSummary, RunTimes

if TYPE_CHECKING:
    from swarm.client.client import Client

MAX_WORKERS: Final = 20
MAX_OUTPUT_LINES: Final = 20


def fetch_summary(client: Client, job: str) -> CallSummary:
    """Return the summary of a job's calls."""
    return client._connection.call("GET", f"/v1/jobs/{job}/calls", CallSummary)


def describe_grouped_failures(client: Client, job: str) -> str | None:
    """Describe the failed calls and the unreadable results of a job's completed groups, if there are any."""
    first = next(client.tasks(job=job), None)
    if first is None or not is_call_task(first):
        return None
    counts: Counter[catalog.FindingType] = Counter()
    for task in client.tasks(job=job, status=Status.COMPLETED):
        if task.spec.get("group") and (result := client.result(task, raw=True)) is not None:
            counts[catalog.FAILED_CALLS] += len(list_failed_calls(result))
            counts[catalog.UNREADABLE] += result.problem is not None
    findings = [kind.create(count, job=job) for kind, count in counts.items() if count]
    return "\n".join(f"{finding.message}\n{format_advice(finding.remedy)}" for finding in findings) or None


def describe_run_times(times: RunTimes | None) -> str | None:
    if times is None:
        return None
    median, p95, longest = map(format_run_time, (times.median_s, times.p95_s, times.max_s))
    return f"median {median}, 95% within {p95}, longest {longest}"


def describe_bundles(summary: CallSummary) -> list[tuple[str, object]]:
    return [("" if index else "code", cid) for index, cid in enumerate(summary.bundles)]


def print_summary(summary: CallSummary) -> None:
    """Print a job's workers, slowest calls and errors."""
    if summary.workers:
        click.echo()
        _print_workers(summary)
    if summary.slowest:
        click.echo()
        rows = (
            (slow.call, format_run_time(slow.run_s), slow.worker, slow.status, Short(slow.task, shorten_id(slow.task)))
            for slow in summary.slowest
        )
        columns = ("slowest calls", "run time", "worker", "status", "task")
        print_table(columns, rows, empty="", cut=("slowest calls", "worker"))
    for error in summary.errors:
        click.echo()
        retried = error.attempts - error.failed_calls
        pairs = [
            ("error", escape_line(f"{error.error}: {error.message}" if error.message else error.error)),
            ("calls", f"{error.failed_calls:,} failed" + (f"; retried attempts: {retried:,}" if retried else "")),
            ("workers", format_counts(error.workers)),
            ("example", f"{error.call}, task {shorten_id(error.task)}"),
        ]
        print_pairs(pairs)
    if summary.omissions:
        click.echo("\n" + fit(" ".join(summary.omissions), sys.stdout, indent=0))
    if summary.workers or summary.errors:
        click.echo()


def _print_workers(summary: CallSummary) -> None:
    rows = []
    for worker in sorted(summary.workers, key=lambda worker: -worker.failed)[:MAX_WORKERS]:
        times = worker.run_times
        median = None if times is None else format_run_time(times.median_s)
        longest = None if times is None else format_run_time(times.max_s)
        rows.append((worker.name, worker.completed, worker.failed, worker.running, median, longest))
    columns = ("worker", "completed", "failed attempts", "running", "median", "longest")
    print_table(columns, rows, empty="", cut=("worker",))
    if len(summary.workers) > MAX_WORKERS:
        click.echo(f"and {len(summary.workers) - MAX_WORKERS:,} more workers, which --json lists")
    away = [worker for worker in summary.workers if worker.away_until]
    for worker in away[:MAX_WORKERS]:
        click.echo(fit(f"{escape_line(worker.name)} {_describe_absence(worker.away_until or 0.0)}", sys.stdout))


def _describe_absence(until: float) -> str:
    return f"is away, and can resume from its checkpoint until {format_time(until)}"


def print_calls(tasks: Sequence[TaskView], names: Mapping[str, str]) -> None:
    """Print a table of calls. On a terminal, a failed call's exception takes the place of its status."""
    now = time.time()
    rows = []
    for task in tasks:
        status = Short(task.status, task.status)
        outcome = Short(task.result or "", "")
        if task.reason and task.result is None:
            error, message = read_error(task.reason, task.detail)
            outcome = Short(f"{error}: {message}" if message else error, error)
            if task.status == Status.FAILED:
                status = Short(task.status, error)
                outcome = Short(outcome.whole, message)
        address = task.assignee or task.worker
        worker = address and Short(address, names.get(address) or shorten_address(address))
        elapsed_s = measure_elapsed_s(task, now)
        elapsed = None if elapsed_s is None else format_run_time(elapsed_s)
        rows.append((Short(task.id, shorten_id(task.id)), status, name_task(task), worker, elapsed, outcome))
    columns = ("task", "status", "call", "worker", "elapsed", "detail")
    print_table(columns, rows, empty="", cut=("call", "worker", "detail"))


def describe_causes(task: TaskView) -> list[tuple[str, object]]:
    """Return a line for each cause of a failed call's exception."""
    error = decode_report(task.report).error
    return [] if error is None else [("caused by", cause) for cause in error.describe_causes()]


def describe_call(task: TaskView, client: Client) -> Iterator[tuple[str, object]]:
    """Yield the lines of ``swarm show`` that only a call has."""
    bundle = read_bundle(task.kind, task.spec)
    version = None if bundle else task.requires.versions.get(task.kind)
    yield "function", f"{task.spec.get('function', task.kind)}" + (f", version {version}" if version else "")
    yield "code", bundle
    yield "number", read_call_number(task.urls, task.meta)
    if (elapsed_s := measure_elapsed_s(task, time.time())) is not None:
        yield "elapsed", format_run_time(elapsed_s)
    if task.status == Status.ACTIVE and read_away_s(task.spec):
        until = client.why(task.id).get("away_until")
        yield "checkpoint", f"its worker {_describe_absence(until)}" if until else "on its worker"


def print_output(task: TaskView, client: Client) -> None:
    """Print the end of what a running or failed call has printed."""
    lines = decode_report(task.report).output.splitlines()
    if task.status == Status.ACTIVE and read_bundle(task.kind, task.spec):
        lines = client.why(task.id).get("output", "").splitlines()
    if lines:
        click.echo("\nend of its output:")
    elif task.report is not None:
        click.echo("\nno output was received; workers send it only with --send-output on")
    for line in lines[-MAX_OUTPUT_LINES:]:
        click.echo(fit(f"  {escape_line(line.expandtabs())}", sys.stdout))
