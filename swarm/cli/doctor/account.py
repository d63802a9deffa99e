"""Checks that need an API key: the account, the root's alerts, and waiting jobs."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

from swarm.cli.doctor.connectivity import REQUEST_TIMEOUT_S
from swarm.cli.doctor.finding import LOW_DISK_BYTES, Finding, from_error, ok, warning, wrong
from swarm.client.client import Client
from swarm.client.jobs.code_workers import explain_empty_job
from swarm.errors import ApiError, ApiUnreachable
from swarm.model import RefusalCode, Role, Status
from swarm.protocol.alerts import UNSAFE_REPLICATION
from swarm.protocol.root_proof import RootUnproven
from swarm.protocol.schedules import SKIP_DESCRIPTIONS
from swarm.system.text.shell import quote
from swarm.system.text.sizes import format_bytes

if TYPE_CHECKING:
    from swarm.wire import AccountView, JobView

MAX_RECENT_JOBS: Final = 20


def check_account(url: str, key: str) -> Iterator[Finding]:
    """Check a swarm with a requester's or operator's key."""
    with Client(url, key, timeout_s=REQUEST_TIMEOUT_S, patience_s=0) as client:
        try:
            account = client.account()
        except RootUnproven as exc:
            yield from_error("key", exc)
            return
        except ApiUnreachable:
            return  # reported by the connectivity check
        except ApiError as exc:
            if exc.code != RefusalCode.VERSION_UNSUPPORTED:  # the connectivity check reports that too
                yield from_error("key", exc, f"ask the operator for an API key, then run: swarm login {quote(url)}")
            return
        yield ok("key", f"valid; owner {account.owner}, role {account.role}")
        yield from _check_funds(account)
        yield from _check_storage(account)
        if account.role == Role.OPERATOR:
            yield from _check_swarm(client.status())
        else:  # operators see schedule failures as alerts
            yield from _check_schedules(client)
        yield _check_jobs(client, shows_stalls=account.role != Role.OPERATOR)  # operators see them as alerts


def _check_funds(account: AccountView) -> Iterator[Finding]:
    if account.ethereum is None:
        return
    if account.base_fee_wei is None:
        yield wrong(
            "payments", "the root has no data from its Ethereum node", "the operator should check the --rpc node"
        )
    elif account.allowance_wei is not None and int(account.spent_wei or 0) >= int(account.allowance_wei):
        message = "your allowance for rewards is spent"
        yield warning(
            "payments", message, f"ask the operator to run: swarm-root keys allowance {account.owner} +AMOUNT"
        )


def _check_storage(account: AccountView) -> Iterator[Finding]:
    if account.stored_bytes is None or account.storage_limit_bytes is None:
        return
    message = f"your jobs store {format_bytes(account.stored_bytes)} of {format_bytes(account.storage_limit_bytes)}"
    if account.stored_bytes < account.storage_limit_bytes:
        yield ok("storage", message)
    else:
        yield wrong(
            "storage", message, "delete finished jobs with swarm rm JOB, or ask the operator for a higher limit"
        )


def _check_swarm(status: Mapping[str, Any]) -> Iterator[Finding]:
    """Report alerts, pauses, funding, storage and workers to an operator."""
    for alert in status.get("alerts", ()):
        report = warning if alert["code"] == UNSAFE_REPLICATION else wrong
        yield report("alert", alert["message"], alert["hint"])
    for pause in status.get("paused", ()):
        scope = " ".join(part for part in (pause["scope"], pause.get("name")) if part)
        option = "" if pause["scope"] == "swarm" else f" --{scope}"
        yield warning("paused", f"{scope}, by {pause['who']}: {pause['why']}", f"swarm-root resume{option}")
    if status["awaiting_funding"]:
        message = f"{status['awaiting_funding']} accounts have earned more than the on-chain funds cover"
        yield wrong("payments", message, "swarm-root deposit AMOUNT")
    free_bytes = status.get("store_free_bytes")
    if free_bytes is not None:
        message = f"{free_bytes / 1000**3:.1f} GB free for results"
        hint = "raise --max-disk, add disk space, or run swarm-root gc"
        yield ok("store", message) if free_bytes >= LOW_DISK_BYTES else wrong("store", message, hint)
    workers, waiting = status["workers"], status["tasks"].get(Status.PENDING, 0)
    live = workers["ready"] + workers["busy"]
    message = f"{live} online, {workers['offline']} offline"
    if live or not waiting:
        yield ok("workers", message)
    else:
        yield wrong(
            "workers", f"{message}; {waiting} tasks are waiting", "start a worker with a link from swarm-root invite"
        )


def _check_schedules(client: Client) -> Iterator[Finding]:
    """Report schedules whose last run failed to start."""
    for view in client.schedules():
        run = view.last_run
        if run is not None and run.reason is not None and run.reason not in SKIP_DESCRIPTIONS:
            message = f"{view.name} failed to start: {run.detail or run.reason}"
            yield wrong("schedule", message, f"fix the cause, then run: swarm schedule run {view.name}")


def _check_jobs(client: Client, *, shows_stalls: bool) -> Finding:
    """Report the state of the newest unfinished job."""
    job = next((view for view in itertools.islice(client.jobs(), MAX_RECENT_JOBS) if not view.done), None)
    if job is None:
        return ok("jobs", "no unfinished jobs")
    name = job.name or job.id
    if shows_stalls and (stalls := client.job(job.id).stalls):
        return wrong("jobs", f"{name} is held up: {stalls[0].message}", stalls[0].hint)
    if job.counts.get(Status.ACTIVE):
        return ok("jobs", f"{name} is running: {job.counts[Status.ACTIVE]} active tasks")
    return _explain_wait(client, job, name)


def _explain_wait(client: Client, job: JobView, name: str) -> Finding:
    task = next(iter(client.tasks(job=job.id, status=Status.PENDING)), None)
    if task is not None:
        return warning("jobs", f"{name} is waiting: {client.why(task.id).get('message')}", f"swarm why {task.id}")
    if job.counts.get(Status.WAITING):
        return ok("jobs", f"{name}: failed tasks are waiting to be retried")
    if job.is_open and not job.total and (explanation := explain_empty_job(client, job)):
        reason, remedy = explanation
        return warning("jobs", f"{name} has no tasks yet; if it sends code, it is waiting: {reason}", remedy)
    return ok("jobs", f"{name} is open for more tasks" if job.is_open else f"{name} has no waiting tasks")
