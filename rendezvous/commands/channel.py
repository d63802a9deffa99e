"""``swarm-root channel``: what workers earned by vouchers, paying it out, and getting back what is locked beyond that.

Like the other money commands these sign nothing: they ask for it in the ledger, and the running root does it.
"""

from __future__ import annotations

import datetime
import sys
from typing import TYPE_CHECKING

import click

from rendezvous.commands.base import apply, options, payer_of, paying, read_money
from rendezvous.commands.help import Group
from rendezvous.settings import RootSettings
from swarm.errors import ConfigurationError
from swarm.eth.amounts import parse_wei, show_wei

if TYPE_CHECKING:
    from rendezvous.money.channels import ChannelRow
    from rendezvous.money.ops import AddIntent


@click.group(cls=Group)
def channel() -> None:
    """Show channels paid by vouchers; pay them out, close them. Closing takes unused collateral back."""


@channel.command(
    name="list",
    examples=[
        ("each worker's", "swarm-root channel list"),
        ("for a script", "swarm-root channel list --json | jq length"),
    ],
)
@click.option("--json", "as_json", is_flag=True, help="a JSON array on stdout")
@options("data", "chain_key", "ledger")
def list_channels(settings: RootSettings, as_json: bool) -> None:
    """List each channel: the worker, its tasks, earned, redeemed and locked, as the ledger knows them."""
    rows = _channels(settings)
    if as_json:
        import orjson

        told = [
            {
                "worker": row.payee,
                "tasks": row.accepted,
                "earned_wei": str(row.owed_wei),
                "redeemed_wei": str(row.settled_wei),
                "locked_wei": str(row.locked_wei),
                "exit_at": row.exit_at,
            }
            for row in rows
        ]
        click.echo(orjson.dumps(told, option=orjson.OPT_INDENT_2).decode())
        return
    if not rows:
        click.echo("there are no channels: no job was paid by vouchers yet", err=True)
    for row in rows:
        amounts = f"earned {show_wei(row.owed_wei)}\tredeemed {show_wei(row.settled_wei)}"
        exiting = "" if row.exit_at is None else f"\tback from {_moment(row.exit_at)}"
        click.echo(f"{row.payee}\ttasks {row.accepted}\t{amounts}\tlocked {show_wei(row.locked_wei)}{exiting}")


@channel.command(
    examples=[
        ("everybody; asks before it costs anything", "swarm-root channel pay --all --rpc http://127.0.0.1:8545"),
        ("by cron, who is owed enough", "swarm-root channel pay --all --least 0.001eth --yes --rpc URL"),
    ],
)
@click.argument("workers", nargs=-1, metavar="ADDRESS...")
@click.option("--all", "every", is_flag=True, help="everybody who is owed anything")
@click.option("--least", metavar="AMOUNT", help="leave out who is owed less, such as 0.001eth")
@click.option("--yes", "-y", is_flag=True, help="don't ask")
@options("data", "chain_key", "rpc", "contract", "ledger")
def pay(settings: RootSettings, workers: tuple[str, ...], every: bool, least: str | None, yes: bool) -> None:
    """Pay workers what they earned by vouchers, many in one transaction. The running root does it.

    Workers needn't redeem then, and pay no gas; the vouchers that they hold are worth what is left. Shows what it costs
    before anything is asked for.
    """
    least_wei = 1 if least is None else max(1, parse_wei(least))
    rows = [row for row in _chosen(settings, workers, every) if row.due_wei >= least_wei]
    if not rows:
        click.echo("nothing is to be paid: swarm-root channel list shows what is earned, redeemed and locked")
        return
    due_wei = sum(row.due_wei for row in rows)
    _confirm(settings, rows, yes=yes)
    apply(settings, *map(payout_of, rows))
    click.echo(f"asked for: the running root pays {show_wei(due_wei)} to {len(rows)} workers")


def payout_of(row: ChannelRow) -> AddIntent:
    """Ask that a worker is paid what it earned, as far as it is locked."""
    from rendezvous.money.ops import AddIntent, IntentKind

    return AddIntent(
        kind=IntentKind.PAYOUT,
        key=f"{_key(row)}:{row.owed_wei}",
        sender=row.payer,
        amount_wei=row.owed_wei,
        payee=row.payee,
        output=row.tasks_root.hex(),
    )


def _confirm(settings: RootSettings, rows: list[ChannelRow], *, yes: bool) -> None:
    """Show what paying these workers costs, and ask; without a terminal nothing is done unless it was agreed to."""
    from rendezvous.chain import escrow
    from rendezvous.chain.compose import BATCH_MOST
    from rendezvous.money.ops import IntentKind

    most = BATCH_MOST[IntentKind.PAYOUT.slot]
    due_wei = sum(row.due_wei for row in rows)
    with paying(settings) as (node, contract, payer):
        plans = [
            node.prepare(
                contract,
                escrow.call("settleBatch", [(row.payee, row.owed_wei, row.tasks_root) for row in rows[n : n + most]]),
                sender=payer,
                due_wei=due_wei,
            )
            for n in range(0, len(rows), most)
        ]
    gas, cost_wei = sum(plan.gas for plan in plans), sum(plan.cost_wei for plan in plans)
    cost = f"{gas:,} gas cost {payer} at most {show_wei(cost_wei)}"
    click.echo(f"{show_wei(due_wei)} for {len(rows)} workers; {cost}", err=True)
    if plans[0].balance_wei < cost_wei:
        raise ConfigurationError(f"{payer} has {show_wei(plans[0].balance_wei)}", hint="send it ether first")
    if yes:
        return
    if not sys.stdin.isatty():
        raise ConfigurationError("there is no terminal to confirm this on", hint="give --yes; nothing was asked for")
    click.confirm("pay them?", abort=True, err=True)


@channel.command(
    examples=[
        ("one worker's", "swarm-root channel close 0x71C7656EC7ab88b098defB751B7401B5f6d8976F"),
        ("all of them", "swarm-root channel close --all"),
    ],
)
@click.argument("workers", nargs=-1, metavar="ADDRESS...")
@click.option("--all", "every", is_flag=True, help="every channel that holds anything")
@options("data", "chain_key", "ledger")
def close(settings: RootSettings, workers: tuple[str, ...], every: bool) -> None:
    """Take back what is locked on channels, after the contract's exit delay. The running root does it.

    Until then workers redeem what they earned; what they don't is owed all the same, and is locked again. A worker that
    is funded for new work meanwhile keeps its channel.
    """
    from rendezvous.money.ops import AddIntent, IntentKind

    chosen = [row for row in _chosen(settings, workers, every) if row.locked_wei]
    ops = [
        AddIntent(
            kind=IntentKind.EXIT,
            key=_key(row),
            sender=row.payer,
            amount_wei=0,
            payee=row.payee,
        )
        for row in chosen
        if row.exit_at is None
    ]
    if ops:
        apply(settings, *ops)
    total_wei = sum(row.locked_wei for row in chosen)
    click.echo(f"asked for: {len(ops)} channels are closed after the exit delay; they hold {show_wei(total_wei)} now")


def _chosen(settings: RootSettings, workers: tuple[str, ...], every: bool) -> list[ChannelRow]:
    """The channels of the workers that are named, or all."""
    if bool(workers) == every:
        raise ConfigurationError("which channels?", hint="name workers by their addresses, or give --all")
    rows = {row.payee: row for row in _channels(settings)}
    unknown = [worker for worker in workers if worker not in rows]
    if unknown:
        raise ConfigurationError(f"{unknown[0]} has no channel", hint="swarm-root channel list shows who has")
    return [row for row in rows.values() if every or row.payee in workers]


def _key(row: ChannelRow) -> str:
    """What is asked for again before the chain moved is asked for once."""
    return f"{row.payer}:{row.payee}:{row.fundings}:{row.settled_wei}:{row.locked_wei}"


def _channels(settings: RootSettings) -> list[ChannelRow]:
    payer = payer_of(settings)
    return read_money(settings, lambda money: money.all_channels(payer))


def _moment(at: int) -> str:
    return datetime.datetime.fromtimestamp(at, tz=datetime.UTC).strftime("%Y-%m-%d %H:%M UTC")
