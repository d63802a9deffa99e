"""The ``recovery`` commands, which report on a restore or a rollback, and make the operator's decisions."""

from __future__ import annotations

import getpass
import textwrap
import time
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Final

import click
import msgspec
import orjson

from rendezvous.commands.access import confirm_access
from rendezvous.commands.base import apply, confirm, options, print_text, read_ledger, read_money
from rendezvous.commands.help import Group
from rendezvous.commands.location import add_location
from rendezvous.ledger.policy.recovery import MAX_GRACE_S
from rendezvous.settings import RootSettings
from swarm.errors import ConfigurationError
from swarm.eth.amounts import parse_wei, show_wei
from swarm.system.text.counts import number_of
from swarm.system.text.durations import age

if TYPE_CHECKING:
    from rendezvous.ledger.money.recovery.report import Report
    from swarm.model import Address, Wei

_WIDTH: Final = 79
#: Addresses per list. ``--json`` has them all.
_MAX_LISTED: Final = 10


@click.group(
    cls=Group,
    invoke_without_command=True,
    epilog="""\b
Examples:
  # show the report
  swarm-root recovery
  # list the unknown tasks that have escrow
  swarm-root recovery --json | jq .unknown_escrow
""",
)
@click.option("--json", "as_json", is_flag=True, help="Print the full report as JSON.")
@options("data", "ledger")
@click.pass_context
def recovery(context: click.Context, settings: RootSettings, as_json: bool) -> None:
    """Show the recovery after a restore or a rollback.

    The report lists the recovered rewards, what is still unknown, the most that resuming paid work can cost, and the
    next command to run.
    """
    if context.invoked_subcommand is not None:
        given = {name: value for name in ("data", "ledger") if (value := context.params[name]) is not None}
        context.default_map = {context.invoked_subcommand: given}
        return
    report = _read_report(settings)
    if as_json:
        click.echo(_format_json(report))
        return
    is_suspended = read_ledger(settings, lambda reader: reader.is_access_suspended())
    if is_suspended:
        click.echo("Keys and new work are suspended until you confirm them. Otherwise:")
    _print_report(report)
    for purpose, subcommand in _list_next_steps(report, is_suspended=is_suspended):
        command = add_location(settings, f"swarm-root recovery {subcommand}".rstrip())
        click.echo(f"\n{textwrap.fill(purpose, _WIDTH)}\n  {command}")


@recovery.command(
    examples=[
        ("resume after confirming the cost", "swarm-root recovery resume"),
        ("from a script", "swarm-root recovery resume --max-cost 0.01eth"),
    ],
)
@click.option("--max-cost", metavar="AMOUNT", help="Do not ask, but refuse if resuming can cost more than this.")
@click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")
@options("data", "ledger")
def resume(settings: RootSettings, max_cost: str | None, yes: bool) -> None:
    """Resume paid work without waiting for absent workers.

    Tasks that were paid to absent workers are offered again, and rewards that were promised are paid, even if that
    exceeds a budget or an allowance. The report and the highest possible cost are shown first. Stop the original root
    before you run this.
    """
    from rendezvous.ledger.money.recovery.report import ResumePaidWork

    max_wei = None if max_cost is None else parse_wei(max_cost)
    report = _read_report(settings)
    if not report.needs_decision:
        print_text("paid work is running; there is nothing to resume")
        return
    _print_report(report)
    if max_wei is None and not yes:
        confirm("Resume paid work?", hint="pass --max-cost or --yes; nothing was changed")
    apply(settings, ResumePaidWork(who=getpass.getuser(), max_wei=report.cost_wei if max_wei is None else max_wei))
    print_text("resumed paid work")


@recovery.command(examples=[("reclaim what was locked after the backup", "swarm-root recovery release")])
@options("data", "ledger")
def release(settings: RootSettings) -> None:
    """Reclaim escrow and collateral that the ledger does not know.

    The running root refunds the tasks to your balance in the contract, and closes the channels after the exit delay. A
    worker that returns later is still paid for its work.
    """
    from rendezvous.ledger.money.recovery.report import ReleaseUnknown

    report = _read_report(settings)
    if not report.unknown_wei:
        unread = "" if report.is_chain_read else " yet; the root has not finished reading the chain"
        print_text(f"there is nothing to release{unread}")
        return
    report = apply(settings, ReleaseUnknown(who=getpass.getuser()))
    when = " once paid work resumes" if report.paid_work_waits else ""
    print_text(f"queued: the root will reclaim {show_wei(report.unknown_wei)}{when}")
    for line in _describe_locked(report):
        print_text(f"  {line}")


recovery.add_command(confirm_access)


def _read_report(settings: RootSettings) -> Report:
    from rendezvous.ledger.models.ops import Probe

    if read_money(settings, lambda money: money.is_restore_pending()):
        apply(settings, Probe())  # the first write begins the recovery
    report = read_money(settings, lambda money: money.recovery_report(now=time.time()))
    if report is None:
        raise ConfigurationError(
            "this ledger has not been restored from a backup, and no root has seen it go back",
            hint="there is nothing to recover",
        )
    return report


def _print_report(report: Report) -> None:
    click.echo(_describe_state(report))
    click.echo(textwrap.fill(_describe_cause(report), _WIDTH))
    sections = {
        "Recovered": _describe_recovered(report),
        "Still unknown": _describe_unknown(report),
        "Waiting for your decision": _describe_decisions(report),
        "Locked for work that the ledger does not know": _describe_locked(report),
    }
    for title, description in sections.items():
        if lines := list(description):
            print_text(f"\n{title}:")
            for line in lines:
                click.echo(textwrap.fill(line, _WIDTH, initial_indent="  ", subsequent_indent="  "))
    if report.needs_decision:
        click.echo(f"\n{textwrap.fill(_describe_cost(report), _WIDTH)}")


def _describe_cause(report: Report) -> str:
    from rendezvous.ledger.recovery import Cause

    backup_at = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(report.backup_at))
    ago = age(time.time() - report.begun_at)
    if report.cause == Cause.RESTORE:
        return f"Restored {ago} ago. The backup's last activity was at {backup_at}."
    if report.cause == Cause.LATE_TRANSACTION:
        return f"The recovery began again {ago} ago, for a lost transaction that was still pending when it first ended."
    if report.cause == Cause.NONCE:
        return (
            f"The root found an unknown transaction from its key {ago} ago. Either the ledger went back, or another "
            "program has the key. Unless a worker confirms the former, the sender_stopped alert will ask you to resume "
            "signing after the recovery."
        )
    return (
        f"The root noticed {ago} ago that its ledger went back to about {backup_at}. Later jobs and changes are lost."
    )


def _describe_state(report: Report) -> str:
    if report.is_in_grace:
        return f"All work is waiting for workers, for up to {MAX_GRACE_S:g} s after the first returns."
    if report.paid_work_waits:
        return "Paid work and payments are waiting. Unpaid work is running."
    return "Work is running, but part of the recovery needs a decision." if report.cost_wei else "Work is running."


def _describe_cost(report: Report) -> str:
    cost = f"up to {show_wei(report.cost_wei)}" if report.cost_wei else "nothing"
    if not report.paid_work_waits:
        return f"Together, this is {cost} beyond the planned rewards."
    caveat = (
        " Absent workers may also be owed rewards. If those exceed a limit, you are asked again before they are paid."
        " Running workers can take a minute to reconnect, so check again before you resume."
    )
    costs = f"can cost {cost}" if report.cost_wei else "costs nothing"
    return f"Resuming now {costs} beyond the planned rewards.{caveat if report.awaited else ''}"


def _describe_recovered(report: Report) -> Iterator[str]:
    if (rewards := report.recovered).count:
        yield f"{number_of(rewards.count, 'reward')} ({show_wei(rewards.wei)}), charged to budgets and allowances."
    if report.undelivered.count:
        undelivered = number_of(report.undelivered.count, "paid task")
        yield f"The workers of {undelivered} will deliver the results again for free."


def _describe_unknown(report: Report) -> Iterator[str]:
    if not report.is_chain_read:
        progress = "" if report.read_to is None else f" after block {report.read_to:,}"
        yield (
            f"The contract's events{progress}. The root reads them when it runs with --rpc and the original root's "
            "transactions are final."
        )
    if report.unexamined.count:
        unexamined = number_of(report.unexamined.count, "reward")
        yield f"{unexamined} from workers' statements, not yet compared with the chain."
    if report.awaited:
        yield f"{number_of(len(report.awaited), 'payee')} with workers that have not reported:"
        yield from _list_payees(report.awaited, "may hold vouchers for")
    if report.unexplained:
        yield "Payments for tasks that no worker has named:"
        yield from _list_payees(report.unexplained, "received")


def _describe_decisions(report: Report) -> Iterator[str]:
    if (stranded := report.stranded).count:
        yield (
            f"The results of {number_of(stranded.count, 'paid task')} are with absent workers. "
            f"Fetching them again costs {show_wei(stranded.wei)}."
        )
    if (owed := report.owed).count:
        yield f"{number_of(owed.count, 'reward')} ({show_wei(owed.wei)}) would exceed a budget or an allowance if paid."
    if report.excess_wei:
        yield f"Recovered rewards have put budgets or allowances {show_wei(report.excess_wei)} over their limits."


def _describe_locked(report: Report) -> Iterator[str]:
    if tasks := report.unknown_escrow:
        yield f"{show_wei(sum(tasks.values()))} in escrow for {number_of(len(tasks), 'task')}."
    if channels := report.unknown_channels:
        yield f"{show_wei(sum(channels.values()))} of collateral in {number_of(len(channels), 'channel')}:"
        yield from _list_payees(channels, "locked:")


def _list_next_steps(report: Report, *, is_suspended: bool) -> Iterator[tuple[str, str]]:
    if is_suspended:
        yield "To review and confirm access:", "confirm"
    if report.paid_work_waits and not report.is_chain_read:
        yield "Next, make sure that the root is running with --rpc and its wallet, and check again:", ""
    elif report.paid_work_waits and (report.awaited or report.stranded.count):
        yield "Next, start the missing workers, and paid work resumes by itself. To resume without them:", "resume"
    elif report.cost_wei:
        yield "Next, accept that cost:", "resume"
    elif (report.paid_work_waits or report.is_in_grace) and not is_suspended:
        yield "The running root resumes by itself. To check again:", ""
    if report.unknown_wei:
        caveat = (
            ", once any restored crawls have finished" if report.paid_work_waits or report.undelivered.count else ""
        )
        yield f"To reclaim the locked ether{caveat}:", "release"


def _list_payees(amounts: Mapping[Address, Wei], verb: str) -> Iterator[str]:
    largest = sorted(amounts.items(), key=lambda item: -item[1])
    for payee, amount_wei in largest[:_MAX_LISTED]:
        yield f"  {payee} {verb} {show_wei(amount_wei)}" if amount_wei else f"  {payee}"
    if len(largest) > _MAX_LISTED:
        yield f"  and {len(largest) - _MAX_LISTED} more; see --json"


def _format_json(report: Report) -> str:
    """Encode a report with its amounts as decimal strings, because they overflow JSON numbers."""
    fields = msgspec.to_builtins(report)
    for name, value in fields.items():
        if name.endswith("_wei"):
            fields[name] = str(value)
        elif isinstance(value, dict):
            fields[name] = {key: each if key == "count" else str(each) for key, each in value.items()}
    return orjson.dumps(fields, option=orjson.OPT_INDENT_2).decode()
