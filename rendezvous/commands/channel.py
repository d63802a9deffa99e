"""The ``channel`` commands, which list, pay out and close payment channels.

They sign nothing. They record an intent in the ledger, and the running root sends the transaction.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import click
import orjson

from rendezvous.commands.base import apply, confirm, open_payer, options, payer_of, print_text, read_money
from rendezvous.commands.help import Group
from rendezvous.settings import RootSettings
from swarm.errors import ConfigurationError
from swarm.eth.amounts import format_eth, parse_wei, show_wei
from swarm.system.text.counts import number_of
from swarm.system.text.durations import format_time
from swarm.system.text.terminal import measure_width

if TYPE_CHECKING:
    from collections.abc import Mapping

    from rendezvous.ledger.money.channels import ChannelRow
    from rendezvous.ledger.money.ops import AddIntent


@click.group(cls=Group)
def channel() -> None:
    """List, pay out and close payment channels."""


@channel.command(
    name="list",
    examples=[
        ("list all channels", "swarm-root channel list"),
        ("count them", "swarm-root channel list --json | jq length"),
    ],
)
@click.option("--json", "as_json", is_flag=True, help="Print a JSON array.")
@options("data", "chain_key", "ledger")
def list_channels(settings: RootSettings, as_json: bool) -> None:
    """List each worker's payment channel.

    Shows the number of tasks and the amounts earned, redeemed and locked, according to the ledger.
    """
    rows = _read_channels(settings)
    tasks = read_money(settings, lambda money: money.count_tasks(payer_of(settings)))
    if as_json:
        entries = [
            {
                "worker": row.payee,
                "tasks": tasks[row.payee],
                "earned_wei": str(row.owed_wei),
                "redeemed_wei": str(row.settled_wei),
                "locked_wei": str(row.locked_wei),
                "exit_at": row.exit_at,
            }
            for row in rows
        ]
        click.echo(orjson.dumps(entries, option=orjson.OPT_INDENT_2).decode())
        return
    if not rows:
        print_text("no channels: no job has been paid with vouchers yet", err=True)
    elif sys.stdout.isatty():
        _print_table(rows, tasks)
        return
    for row in rows:
        amounts = f"earned {show_wei(row.owed_wei)}\tredeemed {show_wei(row.settled_wei)}"
        exiting = "" if row.exit_at is None else f"\tcloses after {format_time(row.exit_at)}"
        print_text(f"{row.payee}\ttasks {tasks[row.payee]}\t{amounts}\tlocked {show_wei(row.locked_wei)}{exiting}")


def _print_table(rows: list[ChannelRow], tasks: Mapping[str, int]) -> None:
    """Print one line per channel, or two if the terminal is too narrow. Other commands need the whole address."""
    table = [["tasks", "earned", "redeemed", "locked"]]
    for row in rows:
        amounts = (format_eth(wei).removesuffix(" eth") for wei in (row.owed_wei, row.settled_wei, row.locked_wei))
        table.append([str(tasks[row.payee]), *amounts])
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    heading, *lines = ("".join(map("  {:>{}}".format, cells, widths)) for cells in table)
    title = "worker (amounts in eth)".ljust(len(rows[0].payee))
    separator = "" if len(title + heading) <= (measure_width(sys.stdout) or 0) else "\n"
    click.echo(title + separator + heading)
    for row, line in zip(rows, lines, strict=True):
        click.echo(row.payee + separator + line)
        if row.exit_at is not None:
            print_text(f"  closes after {format_time(row.exit_at)}")


@channel.command(
    examples=[
        ("pay all workers, after confirmation", "swarm-root channel pay --all --rpc http://127.0.0.1:8545"),
        ("from cron, skipping small amounts", "swarm-root channel pay --all --least 0.001eth --yes --rpc URL"),
    ],
)
@click.argument("workers", nargs=-1, metavar="ADDRESS...")
@click.option("--all", "every", is_flag=True, help="Pay every worker with an unpaid balance.")
@click.option("--least", metavar="AMOUNT", help="Skip workers owed less than this, such as 0.001eth.")
@click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")
@options("data", "chain_key", "rpc", "contract", "ledger")
def pay(settings: RootSettings, workers: tuple[str, ...], every: bool, least: str | None, yes: bool) -> None:
    """Pay out workers' voucher earnings.

    The running root pays many workers per transaction, so they do not have to redeem vouchers or pay for gas. Their
    vouchers remain valid for any unpaid remainder. The cost is shown before you confirm.
    """
    min_wei = 1 if least is None else max(1, parse_wei(least))
    rows = [row for row in _select_channels(settings, workers, every) if row.due_wei >= min_wei]
    if not rows:
        print_text("nothing to pay; see swarm-root channel list for the balances")
        return
    due_wei = sum(row.due_wei for row in rows)
    _confirm(settings, rows, yes=yes)
    apply(settings, *map(payout_of, rows))
    print_text(f"queued: the root will pay {show_wei(due_wei)} to {number_of(len(rows), 'worker')}")


def payout_of(row: ChannelRow) -> AddIntent:
    """Build an intent that pays a worker's earnings, up to the locked collateral."""
    from rendezvous.ledger.money.ops import AddIntent, IntentKind

    return AddIntent(
        kind=IntentKind.PAYOUT,
        key=f"{_intent_key(row)}:{row.owed_wei}",
        sender=row.payer,
        amount_wei=row.owed_wei,
        payee=row.payee,
        output=row.tasks_root.hex(),
    )


def _confirm(settings: RootSettings, rows: list[ChannelRow], *, yes: bool) -> None:
    """Show the cost of the payout and ask for confirmation. Without a terminal, ``--yes`` is required."""
    from rendezvous.chain import escrow
    from rendezvous.chain.compose import MAX_BATCH_ITEMS
    from rendezvous.ledger.money.ops import IntentKind

    size = MAX_BATCH_ITEMS[IntentKind.PAYOUT.slot]
    due_wei = sum(row.due_wei for row in rows)
    with open_payer(settings) as (node, contract, payer):
        plans = [
            node.prepare(
                contract,
                escrow.call("settleBatch", [(row.payee, row.owed_wei, row.tasks_root) for row in rows[n : n + size]]),
                sender=payer,
                due_wei=due_wei,
            )
            for n in range(0, len(rows), size)
        ]
    gas, cost_wei = sum(plan.gas for plan in plans), sum(plan.cost_wei for plan in plans)
    cost = f"{gas:,} gas will cost {payer} at most {format_eth(cost_wei)}"
    print_text(f"{show_wei(due_wei)} for {number_of(len(rows), 'worker')}; {cost}", err=True)
    if plans[0].balance_wei < cost_wei:
        raise ConfigurationError(f"{payer} has only {show_wei(plans[0].balance_wei)}", hint="send it ether first")
    if not yes:
        confirm("Pay these workers?", hint="pass --yes; nothing was queued")


@channel.command(
    examples=[
        ("close one channel", "swarm-root channel close 0x71C7656EC7ab88b098defB751B7401B5f6d8976F"),
        ("close all channels", "swarm-root channel close --all"),
    ],
)
@click.argument("workers", nargs=-1, metavar="ADDRESS...")
@click.option("--all", "every", is_flag=True, help="Close every channel that has locked collateral.")
@options("data", "chain_key", "ledger")
def close(settings: RootSettings, workers: tuple[str, ...], every: bool) -> None:
    """Close channels and reclaim unused collateral.

    The running root reclaims it after the contract's exit delay. Until then, workers can redeem their vouchers.
    Unredeemed earnings are still owed, and are locked again. A channel stays open if it is funded for new work during
    the delay.
    """
    from rendezvous.ledger.money.ops import AddIntent, IntentKind

    selected = [row for row in _select_channels(settings, workers, every) if row.locked_wei]
    ops = [
        AddIntent(
            kind=IntentKind.EXIT,
            key=_intent_key(row),
            sender=row.payer,
            amount_wei=0,
            payee=row.payee,
        )
        for row in selected
        if row.exit_at is None
    ]
    if ops:
        apply(settings, *ops)
    total_wei = sum(row.locked_wei for row in selected)
    print_text(f"queued: {number_of(len(ops), 'channel')} with {show_wei(total_wei)} will close after the exit delay")


def _select_channels(settings: RootSettings, workers: tuple[str, ...], every: bool) -> list[ChannelRow]:
    if bool(workers) == every:
        raise ConfigurationError("specify which channels to use", hint="pass either worker addresses or --all")
    rows = {row.payee: row for row in _read_channels(settings)}
    unknown = [worker for worker in workers if worker not in rows]
    if unknown:
        raise ConfigurationError(f"{unknown[0]} has no channel", hint="see swarm-root channel list")
    return [row for row in rows.values() if every or row.payee in workers]


def _intent_key(row: ChannelRow) -> str:
    """Return a key that deduplicates requests until the channel's on-chain state changes."""
    return f"{row.payer}:{row.payee}:{row.fundings}:{row.settled_wei}:{row.locked_wei}"


def _read_channels(settings: RootSettings) -> list[ChannelRow]:
    payer = payer_of(settings)
    return read_money(settings, lambda money: money.all_channels(payer))
