"""The ``swarm quote`` command."""

from __future__ import annotations

import click

from swarm.cli.base import Command, acceptance_option, as_json, connect, print_notice
from swarm.cli.flags import add_flags
from swarm.cli.options.payment import check_paid
from swarm.cli.options.sources import InputOptions, encoding_option, open_urls, url_column_option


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
            "swarm quote urls.txt --reward 20gwei && swarm submit urls.txt --reward 20gwei",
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
    default=10,
    show_default=True,
    metavar="N",
    help="Expected number of workers, which determines the gas for payment channels.",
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
    workers: int = 10,
) -> int:
    """Estimate the rewards, spot checks and current gas cost for one task per URL.

    Nothing is submitted or reserved. Exits with code 1 if the rewards exceed your remaining allowance.
    """
    from swarm.cli.output import print_json
    from swarm.cli.tables import print_pairs
    from swarm.eth.amounts import parse_wei, show_wei
    from swarm.eth.gas import path_a_gas, path_b_gas
    from swarm.protocol.refetches import estimate_refetches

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
    task_gas, channel_gas = path_a_gas(payments), path_b_gas(payments, workers=workers)
    gas = channel_gas if settle == "channel" else task_gas
    base_fee_wei = None if account.base_fee_wei is None else int(account.base_fee_wei)
    gas_wei = None if base_fee_wei is None else gas * base_fee_wei
    left_wei = None
    if account.allowance_wei is not None:
        left_wei = max(0, int(account.allowance_wei) - int(account.spent_wei or 0))
    fits = left_wei is None or total_wei <= left_wei
    if as_json:
        amounts: dict[str, int | None] = {"reward_wei": reward_wei, "rewards_wei": rewards_wei}
        amounts |= {"refetches_wei": refetches_wei, "total_wei": total_wei}
        amounts |= {"base_fee_wei": base_fee_wei, "gas_wei": gas_wei, "allowance_left_wei": left_wei}
        formatted = {name: None if wei is None else str(wei) for name, wei in amounts.items()}
        print_json({"tasks": tasks, "refetches": refetches, **formatted, "gas": gas, "fits": fits})
        return 0 if fits else 1
    pairs: list[tuple[str, object]] = [("tasks", tasks), ("rewards", f"{show_wei(rewards_wei)} ({tasks} x {reward})")]
    if refetches:
        checks = f"about {show_wei(refetches_wei)} ({refetches} repeat fetches; more if pages change between requests)"
        pairs += [("spot checks", checks), ("total", f"about {show_wei(total_wei)}, the smallest possible --budget")]
    if settle == "channel":
        pairs.append(("gas", f"about {gas:,} for the channels of {min(workers, tasks + refetches)} workers"))
    else:
        pairs.append(("gas", f"about {gas:,}, or {channel_gas:,} with --settle channel"))
    if gas_wei is not None and base_fee_wei is not None:
        pairs.append(("gas cost", f"about {show_wei(gas_wei)} at a base fee of {show_wei(base_fee_wei)}"))
    pairs.append(("gas payer", "the operator"))
    pairs.append(("allowance", None if left_wei is None else f"{show_wei(left_wei)} left"))
    print_pairs(pairs)
    if not fits:
        print_notice("the rewards exceed your remaining allowance, so the root would reject this job")
    return 0 if fits else 1
