"""The ``contract`` commands, which deploy and inspect the escrow contract.

Only ``deploy`` and ``reset`` sign a transaction themselves. They never use a key that a root already uses, because
their nonces would conflict.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import attrs
import click
import msgspec
import orjson

from rendezvous.chain.hardhat import add_reset_hint
from rendezvous.commands.base import (
    confirm,
    contract_of,
    duration_of,
    find_data_directory,
    keystore_of,
    options,
    payer_of,
    print_fields,
    print_text,
    read_money,
    rpc_of,
)
from rendezvous.commands.help import Group
from rendezvous.settings import RootSettings
from swarm.errors import ConfigurationError
from swarm.eth.amounts import show_wei
from swarm.system.text.shell import quote

if TYPE_CHECKING:
    from rendezvous.chain.deploy import DeployPlan

#: Wei per gwei.
GWEI: Final = 10**9
#: Labels for fields whose names would be ambiguous without the unit suffix.
LABELS: Final = {"contract_wei": "held"}
_DEFAULT_EXIT_DELAY: Final = "1d"


@click.group(cls=Group)
def contract() -> None:
    """Deploy and inspect the escrow contract."""


@contract.command(
    examples=[
        ("first create the payer key", "swarm-root wallet new"),
        ("deploy, after confirmation", "swarm-root contract deploy --rpc URL"),
        (
            "deploy from a script",
            "swarm-root contract deploy --rpc URL --chain-id 11155111 --exit-delay 1d --max-fee 20 --yes --json",
        ),
    ],
)
@click.option(
    "--exit-delay",
    metavar="TIME",
    default=_DEFAULT_EXIT_DELAY,
    show_default=True,
    help="Time that workers have to redeem vouchers when a channel is closing. Cannot be changed later.",
)
@click.option("--chain-id", type=click.IntRange(1), help="Fail unless the node is on this chain.")
@click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")
@click.option("--json", "as_json", is_flag=True, help="Print a JSON object.")
@options("data", "chain_key", "passphrase_file", "rpc", "max_fee", "ledger")
def deploy(settings: RootSettings, exit_delay: str, chain_id: int | None, yes: bool, as_json: bool) -> None:
    """Deploy the escrow contract with the payer key.

    Shows the chain, gas and cost, and asks for confirmation. The contract's address is saved in the data directory,
    where `swarm-root run` finds it.
    """
    exit_delay_s = duration_of(exit_delay, "--exit-delay")
    url, keystore = rpc_of(settings), keystore_of(settings)
    directory = find_data_directory(settings)
    saved = directory.contract()
    if saved is not None:
        raise ConfigurationError(
            f"contract {saved.contract} on chain {saved.chain_id} was already deployed from this data directory",
            hint=add_reset_hint(
                f"it may still hold funds; to deploy another, move {directory.contract_file} elsewhere", saved.chain_id
            ),
        )

    from rendezvous.chain import deploy as chains
    from rendezvous.chain.keys import open_signer

    payer = payer_of(settings)
    _check_key_unused(settings, payer)
    chain = chains.open_chain(url, chain_id=chain_id)
    max_fee_wei = int(settings.max_fee * GWEI)
    plan = chains.plan_deployment(chain, payer, exit_delay_s=int(exit_delay_s), max_fee_wei=max_fee_wei)
    _confirm(plan, yes=yes)
    deployment = chains.deploy(chain, open_signer(keystore, settings.passphrase_file), plan)
    try:
        directory.save_contract(deployment.to_file())
    finally:  # print the address even if it cannot be saved
        _print_fields(msgspec.structs.asdict(deployment), as_json=as_json)
    command = "swarm-root run --rpc URL"
    if settings.chain_key is not None:
        command += f" --chain-key {quote(str(settings.chain_key))}"
    print_text(f"saved in {directory.contract_file}; {command} will use this contract", err=True)


def _confirm(plan: DeployPlan, *, yes: bool) -> None:
    """Show the cost of the deployment and ask for confirmation. Without a terminal, ``--yes`` is required."""
    print_text(
        f"deploying from {plan.payer} on chain {plan.chain_id}: at most {plan.gas:,} gas at "
        f"{plan.max_fee_wei / GWEI:g} gwei, {show_wei(plan.cost_wei)}; exit delay {plan.exit_delay_s:,} s",
        err=True,
    )
    if not yes:
        confirm("Deploy the contract?", hint="pass --yes; nothing was sent")


def _check_key_unused(settings: RootSettings, payer: str) -> None:
    sender = read_money(settings, lambda money: money.sender(payer))
    if sender is not None:
        raise ConfigurationError(
            f"the root already uses the key of {payer} for {sender.contract} on chain {sender.chain_id}",
            hint=add_reset_hint(
                "deploying with it would stop the root's payments; choose another keystore with --chain-key",
                sender.chain_id,
            ),
        )


@contract.command(
    examples=[
        ("inspect this root's contract", "swarm-root contract show --rpc http://127.0.0.1:8545"),
        (
            "inspect another contract",
            "swarm-root contract show --rpc URL --contract 0x5FbDB2315678afecb367f032d93F642f64180aa3 --json",
        ),
    ],
)
@click.option("--chain-id", type=click.IntRange(1), help="Fail unless the node is on this chain.")
@click.option("--json", "as_json", is_flag=True, help="Print a JSON object.")
@options("data", "chain_key", "rpc", "contract")
def show(settings: RootSettings, chain_id: int | None, as_json: bool) -> None:
    """Verify a contract and show its version, payer and balance.

    Exits with code 2 if the deployed bytecode differs from the contract shipped with this program.
    """
    from rendezvous.chain import deploy as chains

    url, address = rpc_of(settings), contract_of(settings)
    saved = None if settings.contract is not None else find_data_directory(settings).contract()
    if saved is not None and chain_id is None:
        chain_id = saved.chain_id
    payer = saved.payer if saved is not None and not keystore_of(settings).exists() else payer_of(settings)
    info = chains.inspect_contract(chains.open_chain(url, chain_id=chain_id), address, payer)
    fields = attrs.asdict(info)
    if saved is not None:
        fields |= {"deployed_by": saved.payer, "deployed_in_block": saved.block}
    _print_fields(fields, as_json=as_json)
    if not info.is_ours:
        raise ConfigurationError(
            f"the code at {address} does not match this program's contract",
            hint="do not send it ether; deploy a new contract",
        )


@contract.command(examples=[("after Hardhat has restarted", "swarm-root contract reset --rpc http://127.0.0.1:8545")])
@options("data", "chain_key", "passphrase_file", "rpc", "ledger")
def reset(settings: RootSettings) -> None:
    """Start again on a restarted Hardhat node.

    Creates a wallet with test ether, and deploys a new contract. Jobs, results, API keys and the previous wallet are
    kept. Stop the root first. A root that has used any other chain cannot be reset.
    """
    from rendezvous.commands.contract_reset import reset_contract
    from rendezvous.directory import open_directory

    saved = find_data_directory(settings).contract()
    exit_delay_s = saved.exit_delay_s if saved else int(duration_of(_DEFAULT_EXIT_DELAY, "--exit-delay"))
    with open_directory(settings.data) as directory:
        result = reset_contract(
            settings, directory, exit_delay_s=exit_delay_s, max_fee_wei=int(settings.max_fee * GWEI)
        )
    print_fields(
        {
            "contract": result.deployment.contract,
            "payer": result.deployment.payer,
            "open rewards": f"{result.open_rewards:,}, which the new wallet takes over",
            "previous files": str(result.previous),
        }
    )
    print_text("start the root without --contract or --chain-key, and restart its workers", err=True)


def _print_fields(fields: dict[str, Any], *, as_json: bool) -> None:
    """Print one field per line, or a JSON object with wei amounts as decimal strings."""
    if as_json:
        document = {name: str(value) if _is_wei(name, value) else value for name, value in fields.items()}
        click.echo(orjson.dumps(document, option=orjson.OPT_INDENT_2).decode())
        return
    print_fields({_label(name): _format_value(name, value) for name, value in fields.items()})


def _label(name: str) -> str:
    return LABELS.get(name, name.removesuffix("_wei").removesuffix("_s").replace("_", " "))


def _is_wei(name: str, value: Any) -> bool:
    return name.endswith("_wei") and value is not None


def _format_value(name: str, value: Any) -> str:
    if _is_wei(name, value):
        return show_wei(value)
    if isinstance(value, bool):
        return "yes" if value else "no"
    if value is None:
        return "unknown"
    return f"{value:,} s" if name.endswith("_s") else str(value)
