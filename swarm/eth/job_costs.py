"""The gas that a paid job will cost the operator, and warnings about its cost."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import attrs

from swarm.eth.amounts import format_eth
from swarm.eth.gas import GasPrice, Usage, estimate_usage
from swarm.model import Settle, Wei
from swarm.wire import AccountView, CrawlRules

#: The number of workers to assume if the root reports none.
DEFAULT_WORKERS: Final = 10
#: The size to assume for a job that declares none.
DEFAULT_TASKS: Final = CrawlRules(start=()).max_pages


@attrs.frozen(kw_only=True)
class PaidJob:
    """The properties of a job that determine its gas.

    Args:
        payments: The number of rewards. For a job that grows, this is an upper limit.
        unit: What a job that grows calls its tasks, such as ``page``. None if all tasks are submitted at once.
        workers: The expected number of workers, or None for those that are online.
    """

    payments: int
    reward_wei: Wei
    settle: str | None
    unit: str | None = None
    workers: int | None = None

    @classmethod
    def growing(
        cls, unit: str, *, reward_wei: Wei, budget_wei: Wei | None, settle: str | None, max_tasks: int = DEFAULT_TASKS
    ) -> PaidJob:
        """Describe a job with a reward, such as a crawl or a pool, on the assumption that it reaches its limits."""
        if budget_wei is not None:
            max_tasks = min(max_tasks, budget_wei // reward_wei)
        return cls(payments=max_tasks, reward_wei=reward_wei, settle=settle, unit=unit)

    def count_workers(self, account: AccountView) -> int:
        return min(self.payments, self.workers or account.workers or DEFAULT_WORKERS)

    def estimate_usage(self, account: AccountView, settle: str | None = None) -> Usage:
        """Estimate the usage in the job's own settlement mode, or in another."""
        return estimate_usage(
            self.payments,
            settle=settle or self.settle,
            workers=self.count_workers(account),
            is_crawl=self.unit is not None,
            storage_scale=account.storage_scale or 1.0,
        )


def read_gas_price(account: AccountView) -> GasPrice | None:
    """Return the root's gas price, or None if it cannot reach its node."""
    if account.base_fee_wei is None:
        return None
    names = (name for name in attrs.fields_dict(GasPrice) if name.endswith("_wei"))
    return GasPrice(**{name: int(getattr(account, name) or 0) for name in names})


def find_warnings(job: PaidJob, account: AccountView, *, channel_option: str = "--settle channel") -> Iterator[str]:
    """Yield a warning if gas would cost more than the rewards, and another if the root cannot fund them."""
    rewards_wei = job.payments * job.reward_wei
    price = read_gas_price(account)
    if price is not None and (fees_wei := price.compute_fees(job.estimate_usage(account))) > rewards_wei:
        subject = f"each {job.unit}" if job.unit else "this job"
        count = job.payments if job.unit else 1

        def show(wei: Wei) -> str:
            return format_eth(max(1, wei // count))

        channel_wei = price.compute_fees(job.estimate_usage(account, Settle.CHANNEL))
        advice = f"; with {channel_option}, about {show(channel_wei)}" if channel_wei < fees_wei else ""
        yield (
            f"gas exceeds the rewards: {subject} pays workers {show(rewards_wei)}, "
            f"and costs the operator about {show(fees_wei)} in gas{advice}"
        )
    if job.unit is None and account.funds_wei is not None and int(account.funds_wei) < rewards_wei:
        yield (
            f"the rewards total {format_eth(rewards_wei)}, but the root had {format_eth(account.funds_wei)} at its "
            "last check; tasks that it cannot fund wait until the operator adds ether"
        )
