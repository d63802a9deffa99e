"""The ``swarm-worker wallet``, ``redeem``, ``release`` and ``withdraw`` commands.

They work without the root, and while the worker is running. They read the data directory and query one Ethereum node,
given by ``--rpc`` or by the swarm's settings. The output always says which node was used. Only the root knows
the total of per-task rewards, so ``wallet`` also asks it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarm.cli.tables import print_pairs
from swarm.cli.worker.options import load_settings
from swarm.cli.worker.wallet import fetch_earnings, list_lines
from swarm.errors import ConfigurationError
from swarm.eth.amounts import parse_wei, show_wei
from swarm.protocol.signing import address_of
from swarm.system.process.command_line import Command, setting_option
from swarm.system.process.settings import declared
from swarm.system.text.terminal import fit
from swarm.worker.settings import WorkerSettings

if TYPE_CHECKING:
    from swarm.cli.worker.withdrawals import Confirm
    from swarm.eth.chain_reader import ChainReader
    from swarm.eth.vouchers import Channel, Escrow, Voucher
    from swarm.model import Wei
    from swarm.worker.payments.voucher_checks import VerifiedVoucher
    from swarm.worker.payments.voucher_store import StoredAccount, StoredVoucher

#: Waiting is advised if a redemption is worth less than this multiple of its gas cost.
MIN_VALUE_TO_GAS_RATIO: Final = 20
#: A batch of this size fits the transaction cap even if every payee is a new account, which needs about 230,000 gas
#: since Amsterdam.
MAX_VOUCHERS_PER_TRANSACTION: Final = 50
#: The values of ``node_is`` in the JSON output.
NODE_FROM_OPTION: Final = "your --rpc"
NODE_FROM_SETTINGS: Final = "the node that the swarm's settings name"

WALLET_EXAMPLES: Final = (
    ("show earnings", "swarm-worker wallet"),
    ("query your own node and print JSON", "swarm-worker wallet --rpc http://127.0.0.1:8545 --json"),
    ("show another worker on this machine", "swarm-worker wallet --data ~/second-worker"),
)
REDEEM_EXAMPLES: Final = (
    ("redeem after confirmation, paying gas with the worker's key", "swarm-worker redeem"),
    ("use a node that you trust", "swarm-worker redeem --rpc https://node.example"),
    ("pay gas with another key", "swarm-worker redeem --key-file gas.key --yes"),
    ("redeem even if gas costs more than the voucher is worth", "swarm-worker redeem --yes --max-gas-cost 0.001eth"),
    ("export the vouchers for someone else to redeem", "swarm-worker redeem --show"),
    ("save gas by redeeming for many workers at once", "swarm-worker redeem ~/worker-* --key-file gas.key"),
    ("include a remote worker", "ssh HOST swarm-worker redeem --show | swarm-worker redeem - ~/worker-1 --yes"),
)
RELEASE_EXAMPLES: Final = (("retire a worker", "swarm-worker redeem && swarm-worker release"),)
WITHDRAW_EXAMPLES: Final = (
    ("send the worker's ether to your wallet", "swarm-worker withdraw 0x71C7656EC7ab88b098defB751B7401B5f6d8976F"),
    (
        "collect rewards that the payout address rejected",
        "swarm-worker withdraw --credit ADDRESS --key-file payout.key",
    ),
)


def _setting_options(*fields: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    def decorate(command: Callable[..., Any]) -> Callable[..., Any]:
        for setting in declared(WorkerSettings):
            if setting.field in fields:
                command = setting_option(setting)(command)
        return command

    return decorate


def _confirmation_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options of commands that spend gas."""
    yes = click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")
    max_gas_cost_option = click.option(
        "--max-gas-cost",
        metavar="AMOUNT",
        help="Abort if gas could cost more than this. Within this limit, --yes accepts a gas cost above the "
        "amount transferred.",
    )
    return yes(max_gas_cost_option(command))


# wallet


@click.command(cls=Command, examples=WALLET_EXAMPLES, context_settings={"help_option_names": ["-h", "--help"]})
@_setting_options("data", "rpc")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def wallet(as_json: bool, **options: Any) -> None:
    """Show this worker's earnings, balance and payment channels.

    The worker can keep running. The root reports the earnings. All other amounts are available without it, and those
    on chain are from the latest block.
    """
    report = build_wallet_report(load_settings(options))
    _print_wallet(report, as_json=as_json)
    if "node" not in report:
        click.echo("on-chain amounts are unknown; pass an Ethereum node with --rpc", err=True)


def build_wallet_report(settings: WorkerSettings) -> dict[str, Any]:
    from swarm.eth.chain_reader import open_chain_reader
    from swarm.protocol.identity import read_address
    from swarm.worker.payments.voucher_store import VOUCHERS_FILE, read_unpaid

    directory = settings.data.expanduser()
    address = read_address(directory)
    accounts = _read_accounts(directory)
    unpaid = read_unpaid(directory / VOUCHERS_FILE)
    report: dict[str, Any] = {"address": address, "channels": []}
    report |= {"unpaid_fetches": len(unpaid), "unpaid_wei": sum(unpaid)}
    if accounts and (earnings := fetch_earnings(directory)) is not None:
        report["earnings"] = earnings
    for payee in dict.fromkeys(account.payee for account, _ in accounts if account.payee != address):
        report["payout"] = payee
    url, node_source = _choose_node(settings, accounts)
    if url is None:
        report["channels"] = [_describe_channel(account, stored, None, None) for account, stored in accounts]
    else:
        with open_chain_reader(url) as node:
            report |= {
                "node": node.display_url,
                "node_is": node_source,
                "ether_wei": node.ether(report.get("payout", address)),
            }
            for account, stored in accounts:
                node.check_chain(account.escrow.chain_id)
                channel_key = (account.escrow.address, account.payer, account.payee)
                credit_wei = node.credit(account.escrow.address, account.payee)
                report["channels"].append(_describe_channel(account, stored, node.channel(*channel_key), credit_wei))
    return report


def _describe_channel(
    account: StoredAccount, stored: StoredVoucher | None, channel: Channel | None, credit_wei: int | None
) -> dict[str, Any]:
    earned_wei = 0 if stored is None else stored.verified.cumulative_wei
    summary: dict[str, Any] = {
        "contract": account.escrow.address,
        "chain_id": account.escrow.chain_id,
        "payer": account.payer,
        "earned_wei": earned_wei,
        "tasks": 0 if stored is None else stored.verified.tasks,
    }
    if channel is not None:
        summary |= {
            "redeemed_wei": channel.settled_wei,
            "due_wei": channel.due_wei(earned_wei),
            "locked_wei": channel.locked_wei,
            "credit_wei": credit_wei or 0,
            "exit_at": channel.exit_at or None,
        }
    return summary


def _print_wallet(report: Mapping[str, Any], *, as_json: bool) -> None:
    if as_json:
        import orjson

        click.echo(orjson.dumps(_stringify_wei(report), option=orjson.OPT_INDENT_2).decode())
        return
    print_pairs(list_lines(report))


def _stringify_wei(value: Any) -> Any:
    """Convert wei amounts to decimal strings, because they are too large for JSON numbers."""
    if isinstance(value, Mapping):
        return {
            name: str(item) if name.endswith("_wei") and item is not None else _stringify_wei(item)
            for name, item in value.items()
        }
    return [_stringify_wei(item) for item in value] if isinstance(value, list) else value


# redeem


@click.command(cls=Command, examples=REDEEM_EXAMPLES, context_settings={"help_option_names": ["-h", "--help"]})
@click.argument("workers", nargs=-1, metavar="[WORKER]...", type=click.Path(path_type=Path))
@_setting_options("data", "rpc")
@click.option(
    "--key-file", type=click.Path(path_type=Path), help="File with the private key that pays the gas (64 hex digits)."
)
@click.option("--show", is_flag=True, help="Print the vouchers as JSON instead of redeeming them.")
@_confirmation_options
def redeem(
    workers: tuple[Path, ...], key_file: Path | None, show: bool, yes: bool, max_gas_cost: str | None, **options: Any
) -> None:
    """Redeem vouchers with the contract. The root is not needed.

    The worker can keep running. Anyone can redeem a voucher, but it pays only once, and only to the worker's payout
    address.

    To redeem for several workers in one transaction, list each WORKER as a data directory, a file with the output of
    --show, or - for stdin.
    """
    from swarm.cli.worker.voucher_files import last_vouchers, print_vouchers, read_vouchers
    from swarm.eth.chain_reader import open_chain_reader
    from swarm.protocol.identity import ETH_FILE, read_eth_key

    confirm_payment = _make_confirmer(yes, max_gas_cost)
    settings = load_settings(options)
    directory = settings.data.expanduser()
    if show and not workers:
        print_vouchers(stored for _, stored in _read_accounts(directory) if stored is not None)
        return
    sources = {source: read_vouchers(source) for source in workers or [directory]}
    accounts = [item for entries in sources.values() for item in entries]
    vouchers = last_vouchers(stored for _, stored in accounts)
    empty = [f"no vouchers in {source}" for source, entries in sources.items() if not entries]
    if not vouchers:
        raise ConfigurationError(
            "; ".join(empty), hint="workers earn vouchers from jobs submitted with --settle channel"
        )
    for message in empty:
        click.echo(message, err=True)
    if show:
        print_vouchers(stored for _, stored in accounts)
        return
    url, node_source = _choose_node(settings, accounts)
    if url is None:
        raise ConfigurationError(
            "no Ethereum node is configured, and the swarm's settings list none",
            hint="pass any node on the chain with --rpc, such as http://127.0.0.1:8545",
        )
    if key_file is None and not (directory / ETH_FILE).exists():
        raise ConfigurationError(
            f"no key to pay gas with: {directory} has no worker key", hint="pass --key-file, or a worker's --data"
        )
    key = read_eth_key(directory) if key_file is None else _gas_key(key_file)
    with open_chain_reader(url) as node:
        click.echo(f"using {node.display_url} ({node_source})", err=True)
        for escrow, batch in vouchers.items():
            node.check_chain(escrow.chain_id)
            for start in range(0, len(batch), MAX_VOUCHERS_PER_TRANSACTION):
                _redeem(node, escrow, batch[start : start + MAX_VOUCHERS_PER_TRANSACTION], key, confirm_payment)


def _redeem(
    node: ChainReader, escrow: Escrow, vouchers: Sequence[VerifiedVoucher], key: bytes, confirm_payment: Confirm
) -> None:
    """Redeem one contract's vouchers in a single transaction, skipping those with nothing due."""
    from swarm.eth.calldata import redeem_batch_data

    due: list[tuple[Voucher, bytes, Channel]] = []
    for voucher, signature in ((signed.voucher, signed.signature) for signed in vouchers):
        channel = node.channel(escrow.address, voucher.requester, voucher.worker)
        if due_wei := channel.due_wei(voucher.cumulative_wei):
            due.append((voucher, signature, channel))
            click.echo(f"{show_wei(due_wei)} for {voucher.worker}, from the channel of {voucher.requester}", err=True)
            continue
        owed_wei = voucher.cumulative_wei - channel.settled_wei
        reason = f"{show_wei(owed_wei)} is owed, but no funds are locked" if owed_wei > 0 else "already paid in full"
        click.echo(fit(f"nothing to redeem from {voucher.requester} for {voucher.worker}: {reason}", sys.stdout))
    if not due:
        return
    total_wei = sum(channel.due_wei(voucher.cumulative_wei) for voucher, _, channel in due)
    data = redeem_batch_data([(voucher, signature) for voucher, signature, _ in due])
    sender = address_of(key)
    plan = node.prepare(escrow.address, data, sender=sender, due_wei=total_wei)
    total = f"{show_wei(total_wei)} in total; " if len(due) > 1 else ""
    click.echo(f"{total}gas costs {sender} at most {show_wei(plan.cost_wei)}", err=True)
    if plan.balance_wei < plan.cost_wei:
        raise ConfigurationError(
            f"{sender} has {show_wei(plan.balance_wei)}, but gas may cost {show_wei(plan.cost_wei)}",
            hint="send it ether, use another key with --key-file, or export the voucher for someone else with --show",
        )
    if total_wei < MIN_VALUE_TO_GAS_RATIO * plan.cost_wei:
        click.echo("the amount is small relative to the gas cost; redeeming more later costs the same gas", err=True)
    confirm_payment("Redeem now?", cost_wei=plan.cost_wei, worth_wei=total_wei)
    tx_hash = node.send(plan, chain_id=escrow.chain_id, contract=escrow.address, data=data, key=key)
    for voucher, _, before in due:
        after = node.channel(escrow.address, voucher.requester, voucher.worker)
        click.echo(f"redeemed {show_wei(after.settled_wei - before.settled_wei)} for {voucher.worker}: {tx_hash}")


# release


@click.command(cls=Command, examples=RELEASE_EXAMPLES, context_settings={"help_option_names": ["-h", "--help"]})
@_setting_options("data", "rpc")
@_confirmation_options
def release(yes: bool, max_gas_cost: str | None, **options: Any) -> None:
    """Return the funds locked for this worker to the payer, for example before retiring it.

    Redeem your earnings first. Without a release, the payer must wait for the contract's exit delay.
    """
    from swarm.eth.calldata import release_data
    from swarm.eth.chain_reader import open_chain_reader
    from swarm.protocol.identity import read_address, read_eth_key

    confirm_payment = _make_confirmer(yes, max_gas_cost)
    settings = load_settings(options)
    directory = settings.data.expanduser()
    address, key = read_address(directory), read_eth_key(directory)
    accounts = _read_accounts(directory)
    url, node_source = _choose_node(settings, accounts)
    if url is None:
        raise ConfigurationError("no Ethereum node is configured", hint="pass --rpc, such as http://127.0.0.1:8545")
    with open_chain_reader(url) as node:
        click.echo(f"using {node.display_url} ({node_source})", err=True)
        for account, stored in accounts:
            node.check_chain(account.escrow.chain_id)
            contract = account.escrow.address
            channel = node.channel(contract, account.payer, account.payee)
            if not channel.locked_wei:
                click.echo(f"nothing is locked on the channel of {account.payer}")
                continue
            if account.payee != address:
                raise ConfigurationError(
                    f"the channel belongs to the payout address {account.payee}",
                    hint=f"from that address's wallet, call release({account.payer}) on {contract}",
                )
            due_wei = 0 if stored is None else channel.due_wei(stored.verified.cumulative_wei)
            if due_wei:
                raise ConfigurationError(
                    f"{show_wei(due_wei)} is earned but not yet redeemed", hint="run swarm-worker redeem first"
                )
            data = release_data(account.payer)
            plan = node.prepare(contract, data, sender=address, due_wei=0)
            cost = f"gas costs {address} at most {show_wei(plan.cost_wei)}"
            click.echo(f"{show_wei(channel.locked_wei)} will be returned to {account.payer}; {cost}", err=True)
            confirm_payment("Release the funds?", cost_wei=plan.cost_wei, worth_wei=channel.locked_wei)
            tx_hash = node.send(plan, chain_id=account.escrow.chain_id, contract=contract, data=data, key=key)
            click.echo(f"released {show_wei(channel.locked_wei)} to {account.payer}: {tx_hash}")


# withdraw


@click.command(cls=Command, examples=WITHDRAW_EXAMPLES, context_settings={"help_option_names": ["-h", "--help"]})
@click.argument("address")
@_setting_options("data", "rpc")
@click.option("--credit", is_flag=True, help="Instead, send the rewards that the payout address rejected.")
@click.option(
    "--key-file", type=click.Path(path_type=Path), help="With --credit, a file with the payout address's private key."
)
@_confirmation_options
def withdraw(
    address: str, credit: bool, key_file: Path | None, yes: bool, max_gas_cost: str | None, **options: Any
) -> None:
    """Send the ether of the worker's own key to ADDRESS.

    The worker can keep running. A small reserve for gas is left behind. Redeem any vouchers first.
    """
    from swarm.cli.worker.withdrawals import collect_credits, send_ether
    from swarm.eth.abi import is_address
    from swarm.eth.chain_reader import open_chain_reader
    from swarm.protocol.identity import read_eth_key

    if key_file is not None and not credit:
        raise click.UsageError("--key-file requires --credit")
    if not is_address(address) or not int(address, 16):
        raise ConfigurationError(
            f"{address} is not a checksummed Ethereum address of a wallet",
            hint="copy it from your wallet without changing its case",
        )
    confirm_payment = _make_confirmer(yes, max_gas_cost)
    settings = load_settings(options)
    directory = settings.data.expanduser()
    key = read_eth_key(directory) if key_file is None else _gas_key(key_file)
    stored = _read_accounts(directory)
    url, node_source = _choose_node(settings, stored)
    if url is None:
        raise ConfigurationError("no Ethereum node is configured", hint="pass --rpc, such as http://127.0.0.1:8545")
    with open_chain_reader(url) as node:
        chain_id = node.number("eth_chainId")
        accounts = [account for account, _ in stored if account.escrow.chain_id == chain_id]
        if stored and not accounts:
            node.check_chain(stored[-1][0].escrow.chain_id)
        click.echo(f"using {node.display_url} ({node_source}), on chain {chain_id}", err=True)
        if credit:
            collect_credits(node, address, accounts, key=key, confirm=confirm_payment)
        else:
            send_ether(node, address, chain_id=chain_id, key=key, confirm=confirm_payment)


def _make_confirmer(yes: bool, max_gas_cost: str | None) -> Confirm:
    """Return the confirmation step for transactions.

    It prompts on a terminal, and otherwise requires ``--yes``. The gas price comes from a node that could lie, so
    ``--yes`` accepts a cost above the amount transferred only with an explicit ``--max-gas-cost``.
    """
    max_gas_wei = None if max_gas_cost is None else parse_wei(max_gas_cost)

    def confirm_payment(question: str, *, cost_wei: Wei, worth_wei: Wei) -> None:
        cost = show_wei(cost_wei)
        if max_gas_wei is not None and cost_wei > max_gas_wei:
            raise ConfigurationError(
                f"gas may cost {cost}, more than --max-gas-cost {show_wei(max_gas_wei)}",
                hint="wait until gas is cheaper, or use another node with --rpc; nothing was sent",
            )
        is_unprofitable = max_gas_wei is None and cost_wei > worth_wei
        limit = show_wei(_add_headroom(cost_wei))
        override = f"--yes --max-gas-cost {limit} sends it anyway; nothing was sent"
        if yes and is_unprofitable:
            raise ConfigurationError(
                f"gas may cost {cost}, more than the {show_wei(worth_wei)} being transferred",
                hint=f"wait for a larger amount, or use another node with --rpc; {override}",
            )
        if yes:
            return
        if not sys.stdin.isatty():
            raise ConfigurationError(
                "cannot ask for confirmation without a terminal",
                hint=override if is_unprofitable else "pass --yes; nothing was sent",
            )
        click.confirm(question, abort=True, err=True)

    return confirm_payment


def _gas_key(file: Path) -> bytes:
    """Read a private key from a file that only its owner can read."""
    from swarm.protocol.identity import parse_private_key, read_private

    body = read_private(file)
    if body is None:
        raise ConfigurationError(f"file not found: {file}", hint="--key-file must be a file with 64 hex digits")
    return parse_private_key(body.decode(errors="replace"), place=file)


def _read_accounts(directory: Path) -> list[tuple[StoredAccount, StoredVoucher | None]]:
    """Return the worker's account with each payer, and its latest voucher."""
    from swarm.worker.payments.voucher_store import VOUCHERS_FILE, read_voucher_store

    return read_voucher_store(directory / VOUCHERS_FILE)


def _choose_node(
    settings: WorkerSettings, accounts: Sequence[tuple[StoredAccount, StoredVoucher | None]]
) -> tuple[str | None, str]:
    """Return the URL of the Ethereum node to use, and where it was configured."""
    if settings.rpc is not None:
        return settings.rpc, NODE_FROM_OPTION
    urls = [account.rpc for account, _ in accounts if account.rpc is not None]
    return (urls[-1], NODE_FROM_SETTINGS) if urls else (None, "")


def _add_headroom(cost_wei: Wei) -> Wei:
    """Suggest a gas limit that allows for price changes: twice the cost, rounded up to one significant digit."""
    twice = 2 * cost_wei
    digit: int = 10 ** (len(str(twice)) - 1)
    return -(-twice // digit) * digit
