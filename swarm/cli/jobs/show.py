"""The ``swarm ls``, ``show`` and ``why`` commands."""

from __future__ import annotations

import itertools
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import unquote

import click
import msgspec

from swarm.apps.crawler.reports.status import report_status
from swarm.cli.base import as_json, connect, expect_job, explain_not_found, print_notice
from swarm.cli.jobs import calls
from swarm.cli.output import broken_text, counts_text, format_time, print_json, print_json_lines
from swarm.cli.payments.costs import find_cost
from swarm.cli.references import find_task, latest_job
from swarm.cli.results.verdicts import print_verdict
from swarm.cli.tables import Short, print_pairs, print_table
from swarm.client.jobs.code_workers import explain_empty_job
from swarm.client.jobs.report import JobReport
from swarm.content.manifest import decode_manifest
from swarm.content.task_names import TaskNaming, get_naming, is_call_task, name_task
from swarm.errors import ApiError, ConfigurationError, SwarmError
from swarm.eth.amounts import format_eth
from swarm.eth.descriptions import describe_budget, describe_cost, describe_step, merge_steps
from swarm.model import TERMINAL, RefusalCode, Status
from swarm.stored_text import split_traceback, states_delay
from swarm.system.process.command_line import Command
from swarm.system.text.durations import age
from swarm.system.text.ids import shorten_address, shorten_id
from swarm.system.text.sizes import format_bytes
from swarm.system.text.terminal import fit
from swarm.wire import EventView, JobView, TaskView
from swarm.wire.summaries import CallSummary

if TYPE_CHECKING:
    from swarm.client.client import Client
    from swarm.wire.payments import PaymentStep

DEFAULT_LIMIT: Final = 20
#: A root that does not respond is itself the answer, so ``why`` does not wait long.
WHY_TIMEOUT_S: Final = 10.0


@click.command(
    cls=Command,
    short_help="List jobs, or a job's tasks.",
    examples=[
        ("list recent jobs", "swarm ls"),
        ("list a job's failed tasks", "swarm ls JOB --status failed"),
        ("print every task ID", "swarm ls JOB --all --json | jq -r .id"),
    ],
)
@click.argument("job", required=False)
@click.option(
    "--status", "-s", type=click.Choice([status.value for status in Status]), help="List only tasks with this status."
)
@click.option(
    "--limit", "-n", type=click.IntRange(1), default=DEFAULT_LIMIT, show_default=True, help="Maximum number of rows."
)
@click.option("--all", "everything", is_flag=True, help="List all rows, ignoring --limit.")
@as_json
def ls(job: str | None, status: str | None, limit: int, everything: bool, as_json: bool) -> None:
    """List your jobs, or the tasks of JOB. With --status and no JOB, list matching tasks from all jobs.

    Sizes are uncompressed, and include pages that are shared with other jobs.
    """
    now = time.time()
    count = None if everything else limit
    with connect() as client:
        if job is None and status is None:
            jobs = list(itertools.islice(client.jobs(), count))
            if as_json:
                print_json_lines(jobs)
                return
            has_costs = any(view.cost for view in jobs)
            rows = (_job_row(view, now, has_costs=has_costs) for view in jobs)
            print_table(
                ("job", "name", "age", "tasks", "size", *["cost"] * has_costs, "status"),
                rows,
                empty="no jobs yet; create one with: swarm python SCRIPT, or swarm crawl URL",
                optional=("size",) if has_costs else (),
                cut=("name", "status"),
            )
            return
        if job is not None:
            job = latest_job(client, job)
            with expect_job(client, job):
                client.job(job)
        _list_tasks(client, job, Status(status) if status else None, count, as_json=as_json)


def _list_tasks(client: Client, job: str | None, status: Status | None, count: int | None, *, as_json: bool) -> None:
    grouped_failures = None
    if job is not None and status is Status.FAILED:
        grouped_failures = calls.describe_grouped_failures(client, job)
    tasks = itertools.islice(client.tasks(job=job, status=status), count)
    if as_json:
        print_json_lines(tasks)
    elif (listed := [*tasks]) and all(map(is_call_task, listed)):
        calls.print_calls(listed, _load_worker_names(client))
    elif listed or not grouped_failures:
        _print_tasks(listed)
    if grouped_failures:
        print_notice(grouped_failures)


def _job_row(job: JobView, now: float, *, has_costs: bool) -> tuple[object, ...]:
    status = counts_text(job) + broken_text(job)
    return (
        Short(job.id, shorten_id(job.id)),
        job.name,
        age(now - job.created_at),
        job.total,
        _format_size(job),
        *[job.cost and format_eth(job.cost.cost_wei)] * has_costs,
        status,
    )


def _print_tasks(tasks: Sequence[TaskView]) -> None:
    origins = {"/".join(url.split("/", 3)[:3]) for task in tasks for url in task.urls[:1]}
    origin = origins.pop() if len(origins) == 1 else ""
    rows = []
    for task in tasks:
        # A narrow terminal has no column for the reason.
        status = Short(task.status, task.reason if task.status == Status.FAILED and task.reason else task.status)
        id_ = Short(task.id, shorten_id(task.id))
        rows.append((id_, status, _format_subject(task, origin), task.attempts, task.result or task.reason))
    headings = {get_naming(task.urls, task.meta, task.kind).heading for task in tasks}
    subject = headings.pop() if len(headings) == 1 else "name"
    columns = ("task", "status", subject, "attempts", "reason or result")
    print_table(columns, rows, empty="no matching tasks", optional=("reason or result", "attempts"), cut=(subject,))


def _format_subject(task: TaskView, origin: str) -> object:
    name = name_task(task) + (f" +{len(task.urls) - 1}" if len(task.urls) > 1 else "")
    return Short(name, name.removeprefix(origin) if origin else name.split("://", 1)[-1])


@click.command(
    cls=Command, examples=[("show a job", "swarm show JOB"), ("show a task and its history", "swarm show TASK")]
)
@click.argument("id_", required=False, metavar="[JOB|TASK]")
@as_json
def show(id_: str | None, as_json: bool) -> None:
    """Show a job's status and verdict, or a task's history.

    For function calls, shows run times, workers and errors, or a failed call's output.
    Defaults to the latest job.
    """
    with connect() as client:
        id_ = latest_job(client, id_)
        try:
            job = client.job(id_)
        except ApiError as exc:
            if exc.status != 404:
                raise
            with explain_not_found(lambda _: _describe_unknown(id_)):
                task = client.task(id_)
            _show_task(client, task, as_json)
            return
        job = msgspec.structs.replace(job, cost=find_cost(client, job.id))
        report = _fetch_report(client, job)
        summary = CallSummary() if job.crawl else calls.fetch_summary(client, job.id)
        if as_json:
            findings: dict[str, object] = {"verdict": report.verdict, "findings": report.findings}
            if summary != CallSummary():
                findings["calls"] = summary
            print_json(msgspec.to_builtins(job) | findings)
            return
        pairs: list[tuple[str, object]] = [("job", job.id), ("name", job.name), ("owner", job.owner)]
        pairs += [("created", format_time(job.created_at)), ("tasks", job.total), ("status", counts_text(job))]
        pairs += [("done", "yes" if job.done else "no"), ("not followed", job.crawl.left_out if job.crawl else None)]
        pairs += [("workers", "trusted only" if job.trusted_only else None)]
        if job.cost is not None:
            pairs += [("cost", describe_cost(job.cost)), ("budget", describe_budget(job.cost))]
        pairs += [("wage", summary.wage_wei and f"{format_eth(summary.wage_wei)} per core-hour of finished calls")]
        pairs += [("size", _format_size(job)), ("run time", calls.describe_run_times(summary.run_times))]
        print_pairs([*pairs, *calls.describe_bundles(summary)])
        calls.print_summary(summary)
        print_verdict(report)
        for stall in (*job.stalls, *job.faults):
            print_notice(f"warning: {stall.message}; {stall.hint}")


def _fetch_report(client: Client, job: JobView) -> JobReport:
    """Return the root's report on a finished job, or else only the job's status."""
    if job.done:
        return client._connection.call("GET", f"/v1/jobs/{job.id}/report", JobReport)
    return report_status(job)


def _describe_unknown(id_: str) -> SwarmError:
    return SwarmError(
        f"job or task {unquote(id_)} was not found", hint="list jobs with 'swarm ls', and tasks with 'swarm ls JOB'"
    )


def _show_task(client: Client, task: TaskView, as_json: bool) -> None:
    history = list(client.history(task.id))
    if as_json:
        print_json({"task": task, "history": history})
        return
    pairs: list[tuple[str, object]] = [("task", task.id), ("job", task.job), ("status", task.status)]
    detail, frames = split_traceback(task.detail or "")
    pairs += [("reason", task.reason), ("detail", detail)]
    pairs += [("" if index else "traceback", frame) for index, frame in enumerate(frames)]
    pairs += calls.describe_causes(task)
    naming = get_naming(task.urls, task.meta, task.kind)
    subject = naming.describe_subject(task)
    names = _load_worker_names(client)
    worker = task.assignee or task.worker
    if worker in names:
        worker = f"{names[worker]} ({worker})"
    progress = [("attempts", f"{task.attempts} of {task.max_attempts}"), ("worker", worker), ("via", task.via)]
    if is_call_task(task):
        pairs += [subject, *calls.describe_call(task, client), *progress]
    else:
        pairs += [("kind", task.kind), subject, *progress, ("spec", task.spec), ("meta", task.meta)]
    pairs += [("result", task.result)]
    if task.result is not None and "render" in task.spec:
        pairs += [("warning", warning) for warning in _load_render_warnings(client, task.result)]
    print_pairs([*pairs, *_list_payments(task)])
    calls.print_output(task, client)
    click.echo()
    rows = (_timeline_row(entry, names, naming) for entry in merge_steps(history, task.payments))
    columns = ("time", "event", "status", "by", "fence", "reason")
    print_table(columns, rows, empty="no history", optional=("fence",), cut=("by", "reason"))


def _load_worker_names(client: Client) -> dict[str, str]:
    """Return the names, by address, that a terminal shows for workers."""
    if not sys.stdout.isatty():
        return {}
    return {worker["address"]: worker["name"] for worker in client.workers() if worker.get("name")}


def _list_payments(task: TaskView) -> Iterator[tuple[str, object]]:
    if task.reward_wei != "0":
        yield "reward", format_eth(task.reward_wei)
    yield "accepted", task.accepted and format_time(task.accepted)
    for step in task.payments:
        yield step.step.replace("_", " ") if step.is_final else "pending", describe_step(step)
        yield "  to", step.payee
        yield "  tx", step.transaction


def _timeline_row(entry: EventView | PaymentStep, names: Mapping[str, str], naming: TaskNaming) -> tuple[object, ...]:
    at = format_time(entry.at) if entry.at else ""
    if isinstance(entry, EventView):
        reason = entry.reason and naming.name_failure(entry.reason, entry.detail)
        return at, entry.move, entry.to, _format_actor(entry.who or entry.by, names), entry.fence, reason
    return at, entry.step, None if entry.is_final else "not yet", "chain", None, None


def _format_actor(actor: str, names: Mapping[str, str]) -> object:
    return Short(actor, names.get(actor) or shorten_address(actor)) if actor.startswith("0x") else actor


def _load_render_warnings(client: Client, result: str) -> list[str]:
    try:
        outcomes = decode_manifest(client.content(result)).outcomes
    except SwarmError as exc:
        return [f"the result cannot be read: {exc}"]
    return [warning for outcome in outcomes if outcome.rendering for warning in outcome.rendering.warnings]


@click.command(
    cls=Command,
    short_help="Explain why a task is waiting, or what happened to a URL.",
    examples=[
        ("diagnose a task that does not start", "swarm why TASK"),
        ("find out why a crawl missed a page", "swarm why https://example.com/page"),
    ],
)
@click.argument("task", metavar="TASK|JOB|URL")
@as_json
def why(task: str, as_json: bool) -> None:
    """Explain why TASK is not running, or what happened to URL in a crawl.

    For a task, shows rate limits, pauses, and each online worker's unmet requirements. For a JOB, explains its oldest
    unfinished task.
    """
    if task.startswith("/"):
        raise ConfigurationError(f"{task} is a path", hint="pass a full URL or a task ID")
    if "://" in task:
        with connect(timeout_s=WHY_TIMEOUT_S) as client:
            view, latest = client.address(task), next(client.jobs(), None)
        if as_json:
            print_json(view)
            return
        click.echo(fit(view.message, sys.stdout))
        print_notice(f"crawl: {view.job}" + (f"; for details: swarm show {view.task}" if view.task else ""))
        if latest is not None and latest.id != view.job:
            print_notice(f"that is not your latest job; for its failures: swarm ls {latest.id} --status failed")
        if view.task is None or view.status not in (Status.PENDING, Status.WAITING):
            return
        task = view.task
    with connect(timeout_s=WHY_TIMEOUT_S) as client:
        response = _explain_task_or_job(client, find_task(client, task))
    if as_json:
        print_json(response)
        return
    click.echo(fit(str(response.get("message")), sys.stdout))
    if workers := response.get("workers"):
        print_table(("worker", "eligible", "reason"), (_why_row(worker) for worker in workers), empty="")


def _explain_task_or_job(client: Client, id_: str) -> dict[str, Any]:
    try:
        return client.why(id_)
    except ApiError as exc:
        if exc.code != RefusalCode.NOT_FOUND:
            raise
    with explain_not_found(lambda _: SwarmError(f"the task or job {id_} was not found", hint="list jobs: swarm ls")):
        job = client.job(id_)
    if job.is_open and not job.total:
        message = "the job is open, but its program has submitted no task yet"
        if explanation := explain_empty_job(client, job):
            reason, remedy = explanation
            message += f"\nif it sends code, it is waiting for a worker: {reason}\n{remedy}"
        return {"job": job.id, "message": message}
    firsts = (next(client.tasks(job=id_, status=status), None) for status in Status if status not in TERMINAL)
    oldest = min(filter(None, firsts), key=lambda task: (task.created_at, task.id), default=None)
    if oldest is None:
        raise SwarmError(f"the job {id_} has no unfinished tasks", hint=f"for its outcome, run: swarm show {id_}")
    print_notice(f"the job's oldest unfinished task is {shorten_id(oldest.id)}")
    return client.why(oldest.id)


def _why_row(worker: Mapping[str, Any]) -> tuple[object, ...]:
    name, refusal = worker.get("name") or worker.get("worker"), worker.get("refusal")
    if refusal is None:
        return name, "yes", ""
    message = str(refusal.get("message"))
    delay_s = refusal.get("retry_after_s")
    if delay_s and not states_delay(message, delay_s):
        message += f"; in {delay_s:.0f} s"
    return name, "no", f"{refusal.get('code')}: {message}"


def _format_size(job: JobView) -> str | None:
    return None if job.size_bytes is None else format_bytes(job.size_bytes)
