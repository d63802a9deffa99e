"""The number of rewards that a job has yet to pay, which sizes its workers' collateral."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import attrs
import msgspec

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.money.allowances import count_live_tasks, find_excess
from swarm.protocol.refetches import estimate_refetches
from swarm.wire import CrawlRules

if TYPE_CHECKING:
    from rendezvous.ledger.models.rows import TaskRow
    from rendezvous.ledger.state.transaction import Transaction

#: Stands for no limit. No job has this many tasks.
_UNLIMITED: Final = 10**12

_JOB: Final = Sql("""
    SELECT jobs.acceptance, jobs.is_open, crawls.rules, crawls.pages
    FROM jobs LEFT JOIN crawls ON crawls.job = jobs.n WHERE jobs.n = :job
""")
_COMPLETED: Final = Sql("SELECT coalesce(sum(tasks), 0) FROM job_counts WHERE job = :job AND status = 'completed'")


@attrs.frozen(kw_only=True)
class Forecast:
    """A job's remaining rewards, including those of its unfinished tasks.

    Args:
        expected: The number that it is likely to pay. An open job or a crawl has no known end, so it is expected to add
            as many tasks as it has completed.
        limit: The number that its budget, its owner's allowance and its page limit permit.
    """

    expected: int
    limit: int


def forecast_rewards(tx: Transaction, row: TaskRow, *, least_pages: int) -> Forecast:
    """Forecast the job of a task that has a reward, assuming the same reward for its other tasks.

    A crawl is expected to find at least ``least_pages`` more pages, if its limits permit that.
    """
    ((acceptance, is_open, rules, pages),) = tx.db.rows(_JOB, job=row.job)
    live, affordable = count_live_tasks(tx, row.job), _count_affordable(tx, row)

    def count_rewards(new_tasks: int) -> int:
        refetches = estimate_refetches(live + new_tasks) if acceptance == "spot-check" else 0
        return live + min(affordable, new_tasks + refetches)

    expected_tasks = 0
    permitted_tasks = 0
    if is_open:
        expected_tasks = permitted_tasks = _count_completed(tx, row)
    elif rules is not None and live:
        permitted_tasks = max(0, msgspec.json.decode(rules, type=CrawlRules).max_pages - pages)
        expected_tasks = min(permitted_tasks, max(least_pages, _count_completed(tx, row)))
    limit = live + affordable if rules is None else count_rewards(permitted_tasks)
    return Forecast(expected=count_rewards(expected_tasks), limit=limit)


def _count_completed(tx: Transaction, row: TaskRow) -> int:
    return int(tx.db.rows(_COMPLETED, job=row.job)[0][0])


def _count_affordable(tx: Transaction, row: TaskRow) -> int:
    """Return the number of further rewards that the job's budget and its owner's allowance cover."""
    reward_wei = int(row.reward_wei)
    asked_wei = _UNLIMITED * reward_wei
    excess_wei = find_excess(tx, row.id, row.funding_generation + 1, job=row.job_id, owner="", amount_wei=asked_wei)
    return (asked_wei - excess_wei) // reward_wei
