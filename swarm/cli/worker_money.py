"""``swarm-worker wallet``, ``redeem``, ``release``: what a worker earned, and having it paid out without the root.

All read the data directory, also beside a worker that runs, and ask one node of the chain: the owner's own (``--rpc``)
or the one that the swarm's settings name. Which one it was is always said.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Protocol

import click

from swarm.errors import ConfigurationError
from swarm.eth.amounts import parse_wei, show_wei
from swarm.settings import declared, load
from swarm.worker.settings import ROOT_PREFIX, WorkerSettings

if TYPE_CHECKING:
    from swarm.eth.chain_reader import ChainReader
    from swarm.eth.vouchers import Channel, Escrow, Voucher
    from swarm.model import Address, Wei
    from swarm.worker.payments.voucher_checks import KeptVoucher
    from swarm.worker.payments.voucher_store import NotedAccount, NotedVoucher

__all__ = ["redeem", "release", "wallet"]

#: A redemption that brings less than this many times its gas is better waited with (`escrow.md` §4).
WORTH_TIMES: Final = 20
#: Vouchers of one transaction: within the most gas that it may have, even where each payee burns all it is given.
REDEEMED_AT_ONCE: Final = 150
OWN: Final = "your --rpc"
TOLD: Final = "the node that the swarm's settings name"

WALLET_EXAMPLES: Final = """\b
Examples:
  swarm-worker wallet
  swarm-worker wallet --rpc http://127.0.0.1:8545 --json
  swarm-worker wallet --data ~/second-worker
"""
REDEEM_EXAMPLES: Final = """\b
Examples:
  swarm-worker redeem                              asks before it sends; this worker's key pays the gas
  swarm-worker redeem --rpc https://node.example   by a node that you trust
  swarm-worker redeem --key-file gas.key --yes     another key pays the gas; the worker is paid all the same
  swarm-worker redeem --yes --max-gas-cost 0.001eth
                                                   in a script, also where that is more than the voucher brings
  swarm-worker redeem --show                       the vouchers, for anyone to send; nothing is sent
  swarm-worker redeem ~/worker-* --key-file gas.key
                                                   many workers in one transaction, which is cheaper
  ssh HOST swarm-worker redeem --show | swarm-worker redeem - ~/worker-1 --yes
                                                   one of them on another machine
"""
RELEASE_EXAMPLES: Final = """\b
Examples:
  swarm-worker redeem && swarm-worker release
"""


class Agree(Protocol):
    """Raises where it isn't agreed that a call is sent."""

    def __call__(self, question: str, *, cost_wei: Wei, worth_wei: Wei) -> None:
        """Ask, by the most that the call costs and what it moves."""


def _options(*fields: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    def decorate(command: Callable[..., Any]) -> Callable[..., Any]:
        for one in declared(WorkerSettings):
            if one.field in fields:
                shown = f"{one.help}  [{one.variable}]"
                command = click.option(f"--{one.option}", one.field, metavar=one.option.upper(), help=shown)(command)
        return command

    return decorate


def _agreeing(command: Callable[..., Any]) -> Callable[..., Any]:
    """The options of what costs gas."""
    yes = click.option("--yes", "-y", is_flag=True, help="don't ask")
    most = click.option(
        "--max-gas-cost",
        metavar="AMOUNT",
        help="send nothing whose gas may cost more; up to this --yes also pays more for gas than is moved",
    )
    return yes(most(command))


# ── wallet ────────────────────────────────────────────────────────────────────────────────────────────────────────


@click.command(epilog=WALLET_EXAMPLES, context_settings={"help_option_names": ["-h", "--help"]})
@_options("data", "rpc")
@click.option("--json", "as_json", is_flag=True, help="one JSON object on stdout")
def wallet(as_json: bool, **given: Any) -> None:
    """Show what this worker has and is owed: its ether, its channels, earned by vouchers, redeemed.

    The worker may be running. Amounts on the chain are those of the newest block.
    """
    from swarm.eth.chain_reader import open_chain_reader
    from swarm.protocol.identity import read_address

    settings = _settings(given)
    directory = settings.data.expanduser()
    address = read_address(directory)
    accounts = _accounts(directory)
    shown: dict[str, Any] = {"address": address, "channels": []}
    for payee in dict.fromkeys(account.payee for account, _ in accounts if account.payee != address):
        shown["payout"] = payee
    url, whose = _node(settings, accounts)
    if url is None:
        shown["channels"] = [_told(account, noted, None, None) for account, noted in accounts]
    else:
        with open_chain_reader(url) as node:
            shown |= {"node": node.shown, "node_is": whose, "ether_wei": node.ether(shown.get("payout", address))}
            for account, noted in accounts:
                node.check_chain(account.escrow.chain_id)
                where = (account.escrow.address, account.payer, account.payee)
                credit_wei = node.credit(account.escrow.address, account.payee)
                shown["channels"].append(_told(account, noted, node.channel(*where), credit_wei))
    _print(shown, as_json=as_json)
    if url is None:
        click.echo("what is on the chain isn't known: give --rpc with a node of it", err=True)


def _told(
    account: NotedAccount, noted: NotedVoucher | None, channel: Channel | None, credit_wei: int | None
) -> dict[str, Any]:
    """A channel for people and programs."""
    earned_wei = 0 if noted is None else noted.kept.cumulative_wei
    told: dict[str, Any] = {
        "contract": account.escrow.address,
        "chain_id": account.escrow.chain_id,
        "payer": account.payer,
        "earned_wei": earned_wei,
        "tasks": 0 if noted is None else noted.kept.tasks,
    }
    if channel is not None:
        told |= {
            "redeemed_wei": channel.settled_wei,
            "due_wei": channel.due_wei(earned_wei),
            "locked_wei": channel.locked_wei,
            "credit_wei": credit_wei or 0,
            "exit_at": channel.exit_at or None,
        }
    return told


def _print(shown: Mapping[str, Any], *, as_json: bool) -> None:
    if as_json:
        import orjson

        click.echo(orjson.dumps(_texts(shown), option=orjson.OPT_INDENT_2).decode())
        return
    lines = [("address", shown["address"])]
    if "payout" in shown:
        lines.append(("payout", shown["payout"]))
    if "node" in shown:
        lines += [("asked", f"{shown['node']} ({shown['node_is']})"), ("ether", show_wei(shown["ether_wei"]))]
    for channel in shown["channels"]:
        lines += [("channel", f"{channel['contract']} on chain {channel['chain_id']}, paid by {channel['payer']}")]
        lines += [("  earned", f"{show_wei(channel['earned_wei'])} by vouchers, for {channel['tasks']} tasks")]
        if "locked_wei" in channel:
            lines += [("  redeemed", show_wei(channel["redeemed_wei"])), ("  due now", show_wei(channel["due_wei"]))]
            lines += [("  locked", show_wei(channel["locked_wei"]))]
        if channel.get("credit_wei"):
            lines.append(("  credited", f"{show_wei(channel['credit_wei'])}, held by the contract for you"))
        if channel.get("exit_at"):
            lines.append(("  exit", f"the payer may take what is locked back at {channel['exit_at']}: redeem now"))
    width = max(len(name) for name, _ in lines)
    for name, value in lines:
        click.echo(f"{name:<{width}}  {value}")


def _texts(value: Any) -> Any:
    """Wei as decimal strings: no JSON number holds them."""
    if isinstance(value, Mapping):
        return {
            name: str(each) if name.endswith("_wei") and each is not None else _texts(each)
            for name, each in value.items()
        }
    return [_texts(each) for each in value] if isinstance(value, list) else value


# ── redeem ────────────────────────────────────────────────────────────────────────────────────────────────────────


@click.command(epilog=REDEEM_EXAMPLES, context_settings={"help_option_names": ["-h", "--help"]})
@click.argument("workers", nargs=-1, metavar="[WORKER]...", type=click.Path(path_type=Path))
@_options("data", "rpc")
@click.option(
    "--key-file", type=click.Path(path_type=Path), help="the private key that pays the gas, 64 hex digits in a file"
)
@click.option("--show", is_flag=True, help="print the vouchers as JSON, for anyone to send; send nothing")
@_agreeing
def redeem(
    workers: tuple[Path, ...], key_file: Path | None, show: bool, yes: bool, max_gas_cost: str | None, **given: Any
) -> None:
    """Have what was earned by vouchers paid out by the contract. It needs no root.

    The worker may be running. A voucher pays once, whoever sends it, and the worker's payout address alone.

    For other workers than this one, in one transaction for all, name each WORKER: its data directory, or a file of what
    --show printed there (- reads standard input).
    """
    from swarm.cli.voucher_files import last_vouchers, print_vouchers, read_vouchers
    from swarm.eth.chain_reader import open_chain_reader
    from swarm.protocol.identity import ETH_FILE, read_eth_key

    agree = _agreement(yes, max_gas_cost)
    settings = _settings(given)
    directory = settings.data.expanduser()
    if show and not workers:
        print_vouchers(noted for _, noted in _accounts(directory) if noted is not None)
        return
    sources = {source: read_vouchers(source) for source in workers or [directory]}
    accounts = [each for found in sources.values() for each in found]
    vouchers = last_vouchers(noted for _, noted in accounts)
    empty = [f"there is no voucher in {source}" for source, found in sources.items() if not found]
    if not vouchers:
        raise ConfigurationError("; ".join(empty), hint="vouchers come with work for jobs that are settled by channels")
    for said in empty:
        click.echo(said, err=True)
    if show:
        print_vouchers(noted for _, noted in accounts)
        return
    url, whose = _node(settings, accounts)
    if url is None:
        raise ConfigurationError(
            "no node of the chain is known: the swarm's settings named none",
            hint="give --rpc, such as http://127.0.0.1:8545; any node of the chain does",
        )
    if key_file is None and not (directory / ETH_FILE).exists():
        raise ConfigurationError(
            "no key pays the gas: no worker ran here", hint="--key-file names one, --data a worker's"
        )
    key = read_eth_key(directory) if key_file is None else _gas_key(key_file)
    with open_chain_reader(url) as node:
        click.echo(f"asking {node.shown} ({whose})", err=True)
        for escrow, kept in vouchers.items():
            node.check_chain(escrow.chain_id)
            for start in range(0, len(kept), REDEEMED_AT_ONCE):
                _redeem(node, escrow, kept[start : start + REDEEMED_AT_ONCE], key, agree)


def _redeem(node: ChainReader, escrow: Escrow, vouchers: Sequence[KeptVoucher], key: bytes, agree: Agree) -> None:
    """Redeem vouchers for one contract in one transaction, those of them that anything is due for."""
    from eth_account import Account as EthAccount

    from swarm.eth.calldata import redeem_batch_data

    due: list[tuple[Voucher, bytes, Channel]] = []
    for voucher, signature in ((kept.voucher, kept.signature) for kept in vouchers):
        channel = node.channel(escrow.address, voucher.requester, voucher.worker)
        if due_wei := channel.due_wei(voucher.cumulative_wei):
            due.append((voucher, signature, channel))
            click.echo(f"{show_wei(due_wei)} for {voucher.worker}, from the channel of {voucher.requester}", err=True)
            continue
        rest_wei = voucher.cumulative_wei - channel.settled_wei
        why = f"nothing of it is locked, {show_wei(rest_wei)} are owed" if rest_wei > 0 else "all of it was paid"
        click.echo(f"nothing to redeem from {voucher.requester} for {voucher.worker}: {why}")
    if not due:
        return
    total_wei = sum(channel.due_wei(voucher.cumulative_wei) for voucher, _, channel in due)
    data = redeem_batch_data([(voucher, signature) for voucher, signature, _ in due])
    sender: Address = EthAccount.from_key(key).address
    plan = node.prepare(escrow.address, data, sender=sender, due_wei=total_wei)
    in_all = f"{show_wei(total_wei)} in all; " if len(due) > 1 else ""
    click.echo(f"{in_all}gas costs {sender} at most {show_wei(plan.cost_wei)}", err=True)
    if plan.balance_wei < plan.cost_wei:
        raise ConfigurationError(
            f"{sender} has {show_wei(plan.balance_wei)}, and gas may cost {show_wei(plan.cost_wei)}",
            hint="send it ether, or name another key with --key-file, or give the voucher to anyone: --show",
        )
    if total_wei < WORTH_TIMES * plan.cost_wei:
        click.echo("that is little for its gas: later it is more, for the same gas", err=True)
    agree("redeem it?", cost_wei=plan.cost_wei, worth_wei=total_wei)
    name = node.send(plan, chain_id=escrow.chain_id, contract=escrow.address, data=data, key=key)
    for voucher, _, before in due:
        after = node.channel(escrow.address, voucher.requester, voucher.worker)
        click.echo(f"redeemed {show_wei(after.settled_wei - before.settled_wei)} for {voucher.worker}: {name}")


# ── release ───────────────────────────────────────────────────────────────────────────────────────────────────────


@click.command(epilog=RELEASE_EXAMPLES, context_settings={"help_option_names": ["-h", "--help"]})
@_options("data", "rpc")
@_agreeing
def release(yes: bool, max_gas_cost: str | None, **given: Any) -> None:
    """Give what is still locked for this worker back to its payer at once, such as before it leaves for good.

    What was earned has to be redeemed before. Without this the payer waits for the contract's exit delay.
    """
    from swarm.eth.calldata import release_data
    from swarm.eth.chain_reader import open_chain_reader
    from swarm.protocol.identity import read_address, read_eth_key

    agree = _agreement(yes, max_gas_cost)
    settings = _settings(given)
    directory = settings.data.expanduser()
    address, key = read_address(directory), read_eth_key(directory)
    accounts = _accounts(directory)
    url, whose = _node(settings, accounts)
    if url is None:
        raise ConfigurationError("no node of the chain is known", hint="give --rpc, such as http://127.0.0.1:8545")
    with open_chain_reader(url) as node:
        click.echo(f"asking {node.shown} ({whose})", err=True)
        for account, noted in accounts:
            node.check_chain(account.escrow.chain_id)
            contract = account.escrow.address
            channel = node.channel(contract, account.payer, account.payee)
            if not channel.locked_wei:
                click.echo(f"nothing is locked on the channel of {account.payer}")
                continue
            if account.payee != address:
                raise ConfigurationError(
                    f"the channel is that of the payout address {account.payee}",
                    hint=f"release it by that address's own wallet: {contract}, release({account.payer})",
                )
            due_wei = 0 if noted is None else channel.due_wei(noted.kept.cumulative_wei)
            if due_wei:
                raise ConfigurationError(
                    f"{show_wei(due_wei)} of it are earned and not redeemed", hint="swarm-worker redeem first"
                )
            data = release_data(account.payer)
            plan = node.prepare(contract, data, sender=address, due_wei=0)
            cost = f"gas costs {address} at most {show_wei(plan.cost_wei)}"
            click.echo(f"{show_wei(channel.locked_wei)} go back to {account.payer}; {cost}", err=True)
            agree("give it back?", cost_wei=plan.cost_wei, worth_wei=channel.locked_wei)
            name = node.send(plan, chain_id=account.escrow.chain_id, contract=contract, data=data, key=key)
            click.echo(f"released {show_wei(channel.locked_wei)} to {account.payer}: {name}")


def _agreement(yes: bool, max_gas_cost: str | None) -> Agree:
    """How it is agreed to that a call is sent, by its question, the most that it costs and what it moves, wei.

    Asked on a terminal; without one nothing is sent unless it was agreed to before, and at a senseless price only if
    that price was named: what gas costs is the node's word, and it may lie.
    """
    max_gas_wei = None if max_gas_cost is None else parse_wei(max_gas_cost)

    def agree(question: str, *, cost_wei: Wei, worth_wei: Wei) -> None:
        cost = show_wei(cost_wei)
        if max_gas_wei is not None and cost_wei > max_gas_wei:
            raise ConfigurationError(
                f"the gas may cost {cost}, more than --max-gas-cost {show_wei(max_gas_wei)}",
                hint="wait until gas is cheaper, or ask another node with --rpc; nothing was sent",
            )
        is_dear = max_gas_wei is None and cost_wei > worth_wei
        limit = show_wei(_with_room(cost_wei))
        all_the_same = f"--yes --max-gas-cost {limit} pays it all the same, up to that; nothing was sent"
        if yes and is_dear:
            raise ConfigurationError(
                f"the gas may cost {cost} where {show_wei(worth_wei)} are moved",
                hint=f"wait until it is more, or ask another node with --rpc; {all_the_same}",
            )
        if yes:
            return
        if not sys.stdin.isatty():
            raise ConfigurationError(
                "nobody can be asked whether that is right",
                hint=all_the_same if is_dear else "give --yes; nothing was sent",
            )
        click.confirm(question, abort=True, err=True)

    return agree


def _gas_key(file: Path) -> bytes:
    """A private key from a file that its owner alone may read."""
    from swarm.protocol.identity import parse_private_key, read_private

    body = read_private(file)
    if body is None:
        raise ConfigurationError(f"there is no file {file}", hint="--key-file names a file of 64 hex digits")
    return parse_private_key(body.decode(errors="replace"), place=file)


# ── both ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def _settings(given: Mapping[str, Any]) -> WorkerSettings:
    return load(WorkerSettings, given, os.environ, other_prefixes=(ROOT_PREFIX,))


def _accounts(directory: Path) -> list[tuple[NotedAccount, NotedVoucher | None]]:
    """Whom this worker works for, with the last voucher of each."""
    from swarm.worker.payments.voucher_store import VOUCHERS_FILE, read_book

    return read_book(directory / VOUCHERS_FILE)


def _node(
    settings: WorkerSettings, accounts: Sequence[tuple[NotedAccount, NotedVoucher | None]]
) -> tuple[str | None, str]:
    """Which node is asked, and whose word that is."""
    if settings.rpc is not None:
        return settings.rpc, OWN
    told = [account.rpc for account, _ in accounts if account.rpc is not None]
    return (told[-1], TOLD) if told else (None, "")


def _with_room(cost_wei: Wei) -> Wei:
    """A limit that the gas won't pass while it is typed: twice as much, to one digit."""
    twice = 2 * cost_wei
    digit: int = 10 ** (len(str(twice)) - 1)
    return -(-twice // digit) * digit
