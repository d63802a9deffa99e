"""The limit on the total rewards of the jobs that a model starts.

The total is read from the root, so it holds across restarts. The root enforces each job's share.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from typing import Any, Final

from msgspec.structs import replace

from swarm.apps.crawler.jobs.crawls import build_submission
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.mcp.policy import is_mcp_job
from swarm.client.client import Client
from swarm.client.jobs.locks import hold_lock
from swarm.client.jobs.runner import Run, open_run
from swarm.errors import SwarmError
from swarm.eth.amounts import show_wei
from swarm.model import Settle, Status
from swarm.wire import JobView, Submission

#: Sitemaps earn a reward, but do not count as pages.
SITEMAPS_PER_JOB: Final = 100
#: The longest lease, during which a cancelled task can still earn its reward.
LATE_RESULT_S: Final = 900.0


@contextlib.contextmanager
def open_run_within_budget(
    client: Client, definition: JobDefinition, *, detach: bool = False, **task_fields: Any
) -> Iterator[Run]:
    """Open a crawl whose budget is shared with all of the API key's MCP jobs. Its first tasks get ``task_fields``.

    Raises:
        SwarmError: The rest of the budget does not cover the start URLs.
    """

    def build() -> Submission:
        submission = _limit_budget(client, build_submission(definition))
        return replace(submission, tasks=tuple(replace(task, **task_fields) for task in submission.tasks))

    with contextlib.ExitStack() as stack:
        # The servers of other editor windows have the same budget.
        has_budget = definition.options.budget_wei is not None
        with hold_lock("mcp", client.url, wait=True) if has_budget else contextlib.nullcontext():
            run = stack.enter_context(open_run(client, build, detach=detach))
        yield run


def _limit_budget(client: Client, submission: Submission) -> Submission:
    if submission.budget_wei is None or (rules := submission.crawl) is None:
        return submission
    total_wei, reward_wei = int(submission.budget_wei), int(submission.tasks[0].reward_wei)
    max_tasks = rules.max_pages + (0 if rules.scope == "page" else SITEMAPS_PER_JOB)
    owner = client.account().owner
    committed_wei = sum(_read_committed_wei(client, job) for job in client.jobs() if is_mcp_job(job, owner))
    left_wei, needed_wei = max(total_wei - committed_wei, 0), reward_wei * len(submission.tasks)
    if left_wei < needed_wei:
        raise SwarmError(
            f"this needs {show_wei(needed_wei)}, but the budget has {show_wei(left_wei)} left of {show_wei(total_wei)}",
            hint="running jobs return what they do not spend; only the user can raise swarm mcp --budget",
        )
    return replace(submission, budget_wei=str(min(left_wei, reward_wei * max_tasks)))


def _read_committed_wei(client: Client, job: JobView) -> int:
    """Return the most that a job can cost."""
    if (cost := job.cost) is None:
        return 0
    if cost.budget_wei is not None and (not job.done or _may_pay_late(client, job)):
        return int(cost.budget_wei)
    return int(cost.cost_wei) + int(cost.reserved_wei or 0)


def _may_pay_late(client: Client, job: JobView) -> bool:
    """Return whether a cancelled task may still be paid. With channels, its reward is no longer reserved."""
    if job.settle != Settle.CHANNEL or not job.counts.get(Status.CANCELLED):
        return False
    task = next(client.tasks(job=job.id, status=Status.CANCELLED), None)
    return task is not None and time.time() < (task.finished_at or 0.0) + LATE_RESULT_S
