"""The options that ``crawl`` and ``submit`` share for the job as a whole: workers, verification and payment."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from swarm.cli.base import acceptance_option
from swarm.cli.fields import on_drop_option
from swarm.cli.options.limits import check_limit
from swarm.errors import ApiError, ConfigurationError
from swarm.model import Settle

if TYPE_CHECKING:
    from swarm.wire import AcceptedBy, AccountView, OnDrop

settle_option: Final = click.option(
    "--settle",
    type=click.Choice(["task", "channel"]),
    help="Pay each task on chain, or use vouchers on a payment channel, which costs far less gas.  [default: task]",
)
_OPTIONS: Final = (
    click.option("--label", multiple=True, metavar="LABEL", help="Run only on workers with this label."),
    on_drop_option,
    acceptance_option,
    click.option("--reward", metavar="AMOUNT", help="Reward per task (one page), such as 0.001eth, 20gwei or 5000wei."),
    click.option("--budget", metavar="AMOUNT", help="Maximum total of the job's rewards."),
    settle_option,
)


class JobOptions(NamedTuple):
    """The parsed values of the job options."""

    labels: tuple[str, ...]
    on_drop: OnDrop | None
    acceptance: AcceptedBy | None
    reward_wei: int
    budget_wei: int | None
    settle: Settle | None

    def submit_arguments(self) -> dict[str, Any]:
        """Return the options that are keyword arguments of ``Client.submit``. The others belong to each task."""
        return {name: getattr(self, name) for name in ("on_drop", "acceptance", "budget_wei", "settle")}

    def check_budget(self, tasks: int) -> None:
        """Raise ``ConfigurationError`` if the budget does not cover this many tasks."""
        from swarm.eth.amounts import show_wei

        total_wei, cost = self._estimate_cost(tasks)
        if self.budget_wei is not None and total_wei > self.budget_wei:
            raise ConfigurationError(
                f"budget_exceeded: {cost}, but the budget is {show_wei(self.budget_wei)}",
                hint="nothing was submitted; raise --budget, or lower --reward",
            )

    def check_account(self, account: AccountView, tasks: int) -> None:
        """Check the allowance up front, so that a large job is not rejected after part of it was submitted."""
        from swarm.eth.amounts import show_wei

        check_paid(account)
        if account.allowance_wei is None:
            return
        total_wei, cost = self._estimate_cost(tasks)
        left_wei = max(0, int(account.allowance_wei) - int(account.spent_wei or 0))
        if total_wei > left_wei:
            raise ApiError(
                "allowance_exceeded",
                f"{cost}, but your allowance has {show_wei(left_wei)} left; submit fewer tasks, lower --reward, or "
                "ask the operator for more",
                status=402,
            )

    def _estimate_cost(self, tasks: int) -> tuple[int, str]:
        """Return the total reward in wei, and a clause that states it."""
        from swarm.cli.output import number_of
        from swarm.eth.amounts import show_wei
        from swarm.protocol.refetches import estimate_refetches

        checks = estimate_refetches(tasks) if self.acceptance == "spot-check" else 0
        work = number_of(tasks, "task") + (f" and {number_of(checks, 'spot check')}" if checks else "")
        total_wei = (tasks + checks) * self.reward_wei
        return total_wei, f"the rewards for {work} total {show_wei(total_wei)}"


def job_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the job options, and pass them to the command as ``options``."""

    @functools.wraps(command)
    def wrapper(
        *,
        label: tuple[str, ...],
        on_drop: OnDrop | None,
        acceptance: AcceptedBy | None,
        reward: str | None,
        budget: str | None,
        settle: str | None,
        **others: Any,
    ) -> Any:
        from swarm.eth.amounts import parse_wei
        from swarm.wire import Requires

        check_limit("--label", label, Requires, "labels")
        options = JobOptions(
            labels=label,
            on_drop=on_drop,
            acceptance=acceptance,
            reward_wei=parse_wei(reward) if reward else 0,
            budget_wei=parse_wei(budget) if budget else None,
            settle=Settle(settle) if settle else None,
        )
        return command(options=options, **others)

    decorated: Callable[..., Any] = wrapper
    for option in reversed(_OPTIONS):
        decorated = option(decorated)
    return decorated


def check_paid(account: AccountView) -> None:
    """Raise ``ApiError``, as the root would, if the swarm does not support payments."""
    if account.ethereum is None:
        raise ApiError("unpaid_swarm", "this swarm has no payment contract; omit --reward")
