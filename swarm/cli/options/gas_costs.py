"""The gas that a paid job will cost the operator, and warnings about its cost."""

from __future__ import annotations

from typing import Final

import attrs

from swarm.cli.base import print_warning
from swarm.eth.amounts import format_eth
from swarm.eth.gas import GasPrice, Usage, estimate_usage
from swarm.model import Settle, Wei
from swarm.wire import AccountView, CrawlRules

__all__: list[str] = []

#: The number of workers to assume if the root reports none.
DEFAULT_WORKERS: Final = 10
#: The size to assume for a job that declares none.
DEFAULT_PAGES: Final = CrawlRules(start=()).max_pages


@attrs.frozen(kw_only=True)
class PaidJob:
    """The properties of a job that determine its gas.

    Args:
        payments: The number of rewards. For a crawl, this is an upper limit.
        workers: The expected number of workers, or None for those that are online.
    """

    payments: int
    reward_wei: Wei
    settle: str | None
    is_crawl: bool = False
    workers: int | None = None

    def count_workers(self, account: AccountView) -> int:
        return min(self.payments, self.workers or account.workers or DEFAULT_WORKERS)

    def estimate_usage(self, account: AccountView, settle: str | None = None) -> Usage:
        """Estimate the usage in the job's own settlement mode, or in another."""
        workers = self.count_workers(account)
        return estimate_usage(self.payments, settle=settle or self.settle, workers=workers, is_crawl=self.is_crawl)


def read_gas_price(account: AccountView) -> GasPrice | None:
    """Return the root's gas price, or None if it cannot reach its node. Older roots report only the base fee."""
    if account.base_fee_wei is None:
        return None
    return GasPrice(**{field.name: int(getattr(account, field.name) or 0) for field in attrs.fields(GasPrice)})


def warn_of_gas(job: PaidJob, account: AccountView) -> None:
    """Print a warning if gas would cost more than the rewards, and suggest channels if they cost less."""
    price = read_gas_price(account)
    if price is None:
        return
    fees_wei = price.compute_fees(job.estimate_usage(account))
    rewards_wei = job.payments * job.reward_wei
    if fees_wei <= rewards_wei:
        return
    count = job.payments if job.is_crawl else 1

    def show(wei: Wei) -> str:
        return format_eth(max(1, wei // count))

    subject = "each page" if job.is_crawl else "this job"
    channel_wei = price.compute_fees(job.estimate_usage(account, Settle.CHANNEL))
    advice = f"; with --settle channel, about {show(channel_wei)}" if channel_wei < fees_wei else ""
    print_warning(
        f"gas exceeds the rewards: {subject} pays workers {show(rewards_wei)}, "
        f"and costs the operator about {show(fees_wei)} in gas{advice}"
    )


def warn_of_funds(job: PaidJob, account: AccountView) -> None:
    """Print a warning if the root cannot fund all of a job's rewards."""
    rewards_wei = job.payments * job.reward_wei
    if account.funds_wei is not None and int(account.funds_wei) < rewards_wei:
        print_warning(
            f"the rewards total {format_eth(rewards_wei)}, but the root had {format_eth(account.funds_wei)} at its "
            "last check; tasks that it cannot fund wait until the operator adds ether"
        )


def warn_of_crawl_gas(
    account: AccountView, *, reward_wei: Wei, budget_wei: Wei | None, settle: str | None, max_pages: int = DEFAULT_PAGES
) -> None:
    """Warn as ``warn_of_gas`` does, for a job that grows until it reaches a limit."""
    if not reward_wei:
        return
    pages = max_pages if budget_wei is None else min(max_pages, budget_wei // reward_wei)
    warn_of_gas(PaidJob(payments=pages, reward_wei=reward_wei, settle=settle, is_crawl=True), account)
