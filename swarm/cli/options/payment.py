"""Checks of a job's rewards, made before it is submitted."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarm.cli.base import is_logged_in, print_warning
from swarm.errors import ApiError, ConfigurationError
from swarm.eth.amounts import show_wei
from swarm.eth.job_costs import PaidJob, find_warnings
from swarm.protocol.refetches import estimate_refetches
from swarm.system.text.counts import number_of

if TYPE_CHECKING:
    from swarm.apps.crawler.jobs.definition import JobDefinition
    from swarm.wire import AccountView


def check_budget(job: JobDefinition, tasks: int) -> None:
    """Raise ``ConfigurationError`` if the budget does not cover this many tasks."""
    total_wei, cost = _estimate_cost(job, tasks)
    if job.options.budget_wei is not None and total_wei > job.options.budget_wei:
        raise ConfigurationError(
            f"budget_exceeded: {cost}, but the budget is {show_wei(job.options.budget_wei)}",
            hint="nothing was submitted; raise --budget, or lower --reward",
        )


def check_account(job: JobDefinition, account: AccountView, tasks: int, *, max_pages: int | None = None) -> None:
    """Check that the swarm can pay for a job, and warn if gas exceeds its rewards. A crawl has ``max_pages``."""
    check_paid(account)
    _check_allowance(job, account, tasks)
    options = job.options
    if not options.reward_wei:
        return
    if max_pages is None:
        payments = tasks + _estimate_checks(job, tasks)
        paid_job = PaidJob(payments=payments, reward_wei=options.reward_wei, settle=options.settle)
    else:
        paid_job = PaidJob.growing(
            "page",
            reward_wei=options.reward_wei,
            budget_wei=options.budget_wei,
            settle=options.settle,
            max_tasks=max_pages,
        )
    warn_of_costs(paid_job, account)


def warn_of_costs(job: PaidJob, account: AccountView) -> None:
    for warning in find_warnings(job, account):
        print_warning(warning)


def _check_allowance(job: JobDefinition, account: AccountView, tasks: int) -> None:
    """Check the allowance up front, so that a large job is not rejected after part of it was submitted."""
    if account.allowance_wei is None:
        return
    total_wei, cost = _estimate_cost(job, tasks)
    left_wei = max(0, int(account.allowance_wei) - int(account.spent_wei or 0))
    if total_wei > left_wei:
        reserved = "; unfinished jobs reserve their rewards, see: swarm ls" if int(account.spent_wei or 0) else ""
        raise ApiError(
            "allowance_exceeded",
            f"{cost}, but your allowance has {show_wei(left_wei)} left; submit fewer tasks, lower --reward, or "
            f"ask the operator for more{reserved}",
            status=402,
        )


def check_paid(account: AccountView) -> None:
    """Raise ``ApiError``, as the root would, if the swarm does not support payments."""
    if account.ethereum is None:
        if is_logged_in():
            message = "payments are off on this root; omit --reward, or ask the operator to start it with --rpc"
        else:
            message = "the local swarm cannot pay rewards; omit --reward, or run: swarm login"
        raise ApiError("unpaid_swarm", message)


def _estimate_cost(job: JobDefinition, tasks: int) -> tuple[int, str]:
    """Return the total reward in wei, and a clause that states it."""
    checks = _estimate_checks(job, tasks)
    work = number_of(tasks, "task") + (f" and {number_of(checks, 'spot check')}" if checks else "")
    total_wei = (tasks + checks) * job.options.reward_wei
    return total_wei, f"the rewards for {work} total {show_wei(total_wei)}"


def _estimate_checks(job: JobDefinition, tasks: int) -> int:
    return estimate_refetches(tasks) if job.options.acceptance == "spot-check" else 0
