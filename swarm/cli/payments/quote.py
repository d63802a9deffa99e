"""The ``swarm quote`` command."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from swarm.cli.base import acceptance_option, as_json, connect, print_notice
from swarm.cli.flags import add_flags
from swarm.cli.options.payment import check_paid, warn_of_costs
from swarm.cli.options.sources import InputOptions, encoding_option, open_urls, url_column_option
from swarm.cli.output import print_json
from swarm.cli.tables import print_pairs
from swarm.eth.amounts import format_eth, parse_wei, show_wei
from swarm.eth.job_costs import PaidJob, read_gas_price
from swarm.model import Settle
from swarm.protocol.refetches import estimate_refetches
from swarm.system.process.command_line import Command
from swarm.system.text.counts import number_of

if TYPE_CHECKING:
    from swarm.wire import AccountView


@click.command(
    cls=Command,
    short_help="Estimate the cost of a paid job.",
    examples=[
        ("estimate the cost of a URL list", "swarm quote urls.txt --reward 0.001eth"),
        (
            "include verification fetches, and pay with vouchers",
            "swarm quote urls.txt --reward 20gwei --acceptance spot-check --settle channel",
        ),
        (
            "submit only if your allowance covers it",
            "swarm quote urls.txt --reward 0.001eth && swarm submit urls.txt --reward 0.001eth",
        ),
    ],
)
@click.argument("sources", nargs=-1, required=True, metavar="FILE|URL|-...")
@click.option("--reward", required=True, metavar="AMOUNT", help="Reward per task, such as 0.001eth, 20gwei or 5000wei.")
@acceptance_option
@add_flags(["settle"])
@click.option(
    "--workers",
    type=click.IntRange(min=1),
    metavar="N",
    help="Expected number of workers, which determines the gas for payment channels.  [default: those online]",
)
@url_column_option
@add_flags(["sheet"])
@encoding_option
@as_json
def quote(
    *,
    sources: tuple[str, ...],
    reward: str,
    url_column: str | None,
    sheet: str | None,
    encoding: str | None,
    as_json: bool,
    acceptance: str | None = None,
    settle: str | None = None,
    workers: int | None = None,
) -> int:
    """Estimate the rewards, spot checks and current gas cost for one task per URL.

    Nothing is submitted or reserved. Exits with code 1 if the rewards exceed your remaining allowance.
    """
    reward_wei = parse_wei(reward)
    with open_urls(
        sources, InputOptions(url_column=url_column, columns="none", sheet=sheet, encoding=encoding)
    ) as urls:
        tasks = len(urls)
    with connect() as client:
        account = client.account()
    check_paid(account)
    refetches = estimate_refetches(tasks) if acceptance == "spot-check" else 0
    rewards_wei, refetches_wei = tasks * reward_wei, refetches * reward_wei
    total_wei, payments = rewards_wei + refetches_wei, tasks + refetches if reward_wei else 0
    job = PaidJob(payments=payments, reward_wei=reward_wei, settle=settle, workers=workers)
    warn_of_costs(job, account)
    left_wei = None
    if account.allowance_wei is not None:
        left_wei = max(0, int(account.allowance_wei) - int(account.spent_wei or 0))
    fits = left_wei is None or total_wei <= left_wei
    if as_json:
        amounts: dict[str, int | None] = {"reward_wei": reward_wei, "rewards_wei": rewards_wei}
        amounts |= {"refetches_wei": refetches_wei, "total_wei": total_wei}
        amounts |= {**_list_fees(job, account), "allowance_left_wei": left_wei}
        formatted = {name: None if wei is None else str(wei) for name, wei in amounts.items()}
        gas = job.estimate_usage(account).gas
        print_json({"tasks": tasks, "refetches": refetches, **formatted, "gas": gas, "fits": fits})
        return 0 if fits else 1
    pairs: list[tuple[str, object]] = [("tasks", tasks), ("rewards", f"{show_wei(rewards_wei)} ({tasks} x {reward})")]
    if refetches:
        checks = f"about {show_wei(refetches_wei)} ({refetches} repeat fetches; more if pages change between requests)"
        pairs += [("spot checks", checks), ("total", f"about {show_wei(total_wei)}, the smallest possible --budget")]
    pairs += _describe_gas(job, account)
    pairs.append(("gas payer", "the operator"))
    pairs.append(("allowance", None if left_wei is None else f"{show_wei(left_wei)} left"))
    print_pairs(pairs)
    if not fits:
        print_notice("the rewards exceed your remaining allowance, so the root would reject this job")
    return 0 if fits else 1


def _list_fees(job: PaidJob, account: AccountView) -> dict[str, int | None]:
    price, usage = read_gas_price(account), job.estimate_usage(account)
    if price is None:
        return dict.fromkeys(["base_fee_wei", "tip_wei", "l1_fees_wei", "gas_wei"])
    return {
        "base_fee_wei": price.base_fee_wei,
        "tip_wei": price.tip_wei,
        "l1_fees_wei": price.compute_l1_fees(usage),
        "gas_wei": price.compute_fees(usage),
    }


def _describe_gas(job: PaidJob, account: AccountView) -> list[tuple[str, str]]:
    price, usage = read_gas_price(account), job.estimate_usage(account)
    if job.settle == Settle.CHANNEL:
        gas = f"about {usage.gas:,} for the channels of {number_of(job.count_workers(account), 'worker')}"
    else:
        gas = f"about {usage.gas:,}, or {job.estimate_usage(account, Settle.CHANNEL).gas:,} with --settle channel"
    if price is None:
        return [("gas", gas)]
    tip = (
        "; this root does not report its tip" if account.tip_wei is None else f" and a tip of {show_wei(price.tip_wei)}"
    )
    cost = f"about {format_eth(price.compute_fees(usage))}"
    if l1_fees_wei := price.compute_l1_fees(usage):
        cost += f", including {format_eth(l1_fees_wei)} of L1 fees"
    return [("gas", gas), ("gas price", f"a base fee of {show_wei(price.base_fee_wei)}{tip}"), ("gas cost", cost)]
