"""The rules by which a loaded root slows its workers down.

A poll costs the root as much as several pages, so a loaded root asks workers to collect their results. That is free
only while tasks are queueing anyway. An overloaded root also grants nothing until its own queue of polls has shrunk.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from rendezvous.ledger.policy.families import choose_rules
from swarm.protocol.poll import ClaimLimits, HostTerms
from swarm.wire import TaskBody

#: Workers hold one second of extra tasks, which must also cover the upload and the poll.
MAX_REPORT_AFTER_S: Final = 0.8
#: A faster worker batches its results unasked, and polls about this often. One worker therefore never loads a root.
MAX_WORKER_POLLS_PER_S: Final = 10.0
#: The load at which the delay reaches its maximum.
LOADED_POLLS_PER_S: Final = 25.0
#: With this many busy workers, one polls every 20 ms despite the delay.
LARGE_FLEET: Final = 40
#: A task that has waited this long is part of a backlog. The report delay alone cannot cause such a wait.
BACKLOG_S: Final = 2.0
#: The polls and uploads in progress at which a root is overloaded. They are enough to fill its group commits.
MAX_IN_PROGRESS: Final = 32
#: While they take longer than ``SLOW_S``, fewer are enough.
MAX_SLOW_IN_PROGRESS: Final = 8
SLOW_S: Final = 2.0
#: A worker whose claims have been postponed for this long gets twice the limit, so that every worker has its turn.
STARVED_S: Final = 60.0
#: An overloaded root spreads the next claims of its workers so that they arrive at about this rate.
RETRIES_PER_S: Final = 100.0
MIN_RETRY_AFTER_S: Final = 1.0


def compute_report_after_s(tasks_per_s: Collection[float], *, has_priority_work: bool = False) -> float:
    """Return the report delay, given each worker's rate of tasks whose reports can wait.

    The load is the rate at which workers would poll without a delay. The actual rate falls as the delay rises.

    Args:
        tasks_per_s: the rate of each worker that has such tasks.
        has_priority_work: tasks are arriving in another tier than the default, and should not wait for a poll.
    """
    if has_priority_work and len(tasks_per_s) < LARGE_FLEET:
        return 0.0
    polls_per_s = sum(min(rate, MAX_WORKER_POLLS_PER_S) for rate in tasks_per_s)
    share = (polls_per_s - MAX_WORKER_POLLS_PER_S) / (LOADED_POLLS_PER_S - MAX_WORKER_POLLS_PER_S)
    return round(MAX_REPORT_AFTER_S * min(1.0, max(0.0, share)), 2)


def is_from_backlog(task: TaskBody, *, queued_s: float) -> bool:
    """Return whether a granted task shows that its job has a backlog. A retry is old for another reason."""
    return task.attempt == 1 and queued_s >= BACKLOG_S


def can_report_late(task: TaskBody, terms: HostTerms | None, limits: ClaimLimits | None, *, has_backlog: bool) -> bool:
    """Return whether a task's report can wait without slowing its job down."""
    if not has_backlog:  # the job's next task may depend on this one
        return False
    if task.voucher_wei is not None or (limits is not None and task.kind in limits.plugin_kinds):
        return False  # workers hold no extra tasks of these kinds
    if choose_rules(task.kind, task.urls).uses_process:
        return False  # nor any extra calls of slow functions
    # A crawl delay starts with the report, and a small bucket would overflow between two polls.
    return terms is None or (not terms.exclusive and terms.rate_per_s * MAX_REPORT_AFTER_S <= terms.burst)


def must_postpone_claim(in_progress: int, *, latency_s: float, postponed_s: float) -> bool:
    """Return whether the root is too busy for a claim by a worker that it has put off for ``postponed_s``."""
    limit = MAX_SLOW_IN_PROGRESS if latency_s > SLOW_S else MAX_IN_PROGRESS
    return in_progress >= (2 * limit if postponed_s > STARVED_S else limit)


def compute_retry_after_s(waiting: int, *, jitter: float) -> float:
    """Return the delay for one of ``waiting`` workers that the root cannot serve now. ``jitter`` is from 0 to 1."""
    return round(MIN_RETRY_AFTER_S + jitter * waiting / RETRIES_PER_S, 2)
