"""What keeps the work of whoever has a key: the key itself, what the root warns of, and what a job waits for."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

from swarm.client import Client
from swarm.doctor.connectivity import ANSWER_S
from swarm.doctor.finding import LOW_DISK_BYTES, Finding, of_fault, ok, warning, wrong
from swarm.errors import DoorRefused, DoorUnreachable
from swarm.model import Role, Status
from swarm.protocol.schedules import LEFT_OUT

if TYPE_CHECKING:
    from swarm.wire import AccountView, JobView

__all__ = ["check_account"]

#: The newest jobs that are looked at.
JOBS: Final = 20


def check_account(url: str, key: str) -> Iterator[Finding]:
    """Look at a swarm with the key of a requester or operator."""
    with Client(url, key, timeout_s=ANSWER_S, patience_s=0) as client:
        try:
            account = client.account()
        except DoorUnreachable:
            return  # the check of the door says so
        except DoorRefused as refused:
            yield of_fault("key", refused, f"ask the operator for a key, then: swarm login {url}")
            return
        yield ok("key", f"valid; owner {account.owner}, role {account.role}")
        yield from _check_funds(account)
        if account.role == Role.OPERATOR:
            yield from _check_swarm(client.status())
        else:  # an operator has alerts of them
            yield from _check_schedules(client)
        yield _check_jobs(client)


def _check_funds(account: AccountView) -> Iterator[Finding]:
    if account.ethereum is None:
        return
    if account.base_fee_wei is None:
        yield wrong("payments", "the root hears nothing of its chain", "its operator looks at the node of --rpc")
    elif account.allowance_wei is not None and int(account.spent_wei or 0) >= int(account.allowance_wei):
        said = "your allowance for rewards is spent"
        yield warning("payments", said, f"ask the operator for: swarm-root keys allowance {account.owner} +AMOUNT")


def _check_swarm(status: Mapping[str, Any]) -> Iterator[Finding]:
    """What an operator should know; each alert comes with what to do."""
    for alert in status.get("alerts", ()):
        yield wrong("alert", alert["message"], alert["hint"])
    for pause in status.get("paused", ()):
        what = " ".join(part for part in (pause["scope"], pause.get("name")) if part)
        option = "" if pause["scope"] == "swarm" else f" --{what}"
        yield warning("paused", f"{what}, by {pause['who']}: {pause['why']}", f"swarm-root resume{option}")
    if status["awaiting_funding"]:
        said = f"{status['awaiting_funding']} accounts did more than the money on the chain covers"
        yield wrong("payments", said, "swarm-root deposit AMOUNT")
    free_bytes = status.get("store_free_bytes")  # earlier roots don't say it
    if free_bytes is not None:
        said = f"{free_bytes / 1000**3:.1f} GB free for results"
        more = "give them more (--max-disk, or the disk itself), or run swarm-root gc"
        yield ok("store", said) if free_bytes >= LOW_DISK_BYTES else wrong("store", said, more)
    workers, waiting = status["workers"], status["tasks"].get(Status.PENDING, 0)
    live = workers["ready"] + workers["busy"]
    said = f"{live} online, {workers['offline']} offline"
    if live or not waiting:
        yield ok("workers", said)
    else:
        yield wrong("workers", f"{said}; {waiting} tasks wait", "swarm-root invite prints the link that starts one")


def _check_schedules(client: Client) -> Iterator[Finding]:
    """Those whose last run couldn't be started."""
    for view in client.schedules():
        run = view.last_run
        if run is not None and run.reason is not None and run.reason not in LEFT_OUT:
            said = f"{view.name} couldn't be started: {run.detail or run.reason}"
            yield wrong("schedule", said, f"once that is mended: swarm schedule run {view.name}")


def _check_jobs(client: Client) -> Finding:
    """What the newest job that isn't done waits for."""
    job = next((view for view in itertools.islice(client.jobs(), JOBS) if not view.done), None)
    if job is None:
        return ok("jobs", "none is unfinished")
    name = job.name or job.id
    if job.counts.get(Status.ACTIVE):
        return ok("jobs", f"{name} goes on: {job.counts[Status.ACTIVE]} tasks run")
    return _held(client, job, name)


def _held(client: Client, job: JobView, name: str) -> Finding:
    task = next(iter(client.tasks(job=job.id, status=Status.PENDING)), None)
    if task is None:
        return ok("jobs", f"{name}: tasks that failed wait to be tried again")
    return warning("jobs", f"{name} waits: {client.why(task.id).get('message')}", f"swarm why {task.id}")
