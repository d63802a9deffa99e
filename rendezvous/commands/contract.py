"""``swarm-root contract``: deploy the escrow contract with the key that pays, and look at a deployed one.

The one command that signs beside the running root: with a key that a root uses already it is refused, since each
disturbs the other's nonces.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any, Final

import attrs
import click
import msgspec

from rendezvous.commands.base import (
    contract_of,
    duration_of,
    find,
    keystore_of,
    options,
    payer_of,
    read_money,
    rpc_of,
    show_facts,
)
from rendezvous.commands.help import Group
from rendezvous.settings import RootSettings
from swarm.errors import ConfigurationError
from swarm.eth.amounts import show_wei

if TYPE_CHECKING:
    from rendezvous.chain.deploy import DeployPlan

#: Wei of a gwei, the unit of fees.
GWEI: Final = 10**9
#: What facts are called when printed, where their names without the unit would say something else.
LABELS: Final = {"contract_wei": "held"}


@click.group(cls=Group)
def contract() -> None:
    """Deploy the contract that holds the money, and look at it."""


@contract.command(
    examples=[
        ("the key that pays, once", "swarm-root wallet new"),
        ("asks before it sends; run --rpc knows the contract then", "swarm-root contract deploy --rpc URL"),
        (
            "for scripts",
            "swarm-root contract deploy --rpc URL --chain-id 11155111 --exit-delay 1d --max-fee 20 --yes --json",
        ),
    ],
)
@click.option(
    "--exit-delay",
    default="1d",
    show_default=True,
    help="how long workers may redeem once collateral is to go back; fixed for good",
)
@click.option("--chain-id", type=click.IntRange(1), help="refuse a node of any other chain")
@click.option("--yes", "-y", is_flag=True, help="don't ask")
@click.option("--json", "as_json", is_flag=True, help="one JSON object on stdout")
@options("data", "chain_key", "passphrase_file", "rpc", "max_fee", "ledger")
def deploy(settings: RootSettings, exit_delay: str, chain_id: int | None, yes: bool, as_json: bool) -> None:
    """Deploy the contract with the key that pays; print and keep its address.

    Shows chain, gas and cost, and asks before it sends anything. `swarm-root run` uses the contract from then on.
    """
    exit_delay_s = duration_of(exit_delay, "--exit-delay")
    url, keystore = rpc_of(settings), keystore_of(settings)
    directory = find(settings)
    kept = directory.contract()
    if kept is not None:
        raise ConfigurationError(
            f"{kept.contract} on chain {kept.chain_id} was deployed from here already",
            hint=f"it may hold money: move {directory.contract_file} away, and a new one can be deployed",
        )

    from rendezvous.chain import deploy as chains
    from rendezvous.chain.keys import open_signer
    from rendezvous.chain.keystore import keystore_address
    from rendezvous.directory import ContractFile

    payer = keystore_address(keystore)
    _refuse_busy_key(settings, payer)
    chain = chains.open_chain(url, chain_id=chain_id)
    max_fee_wei = int(settings.max_fee * GWEI)
    plan = chains.plan_deployment(chain, payer, exit_delay_s=int(exit_delay_s), max_fee_wei=max_fee_wei)
    _confirm(plan, yes=yes)
    made = chains.deploy(chain, open_signer(keystore, settings.passphrase_file), plan)
    noted = ContractFile(**{name: getattr(made, name) for name in ContractFile.__struct_fields__})
    try:
        directory.keep_contract(noted)
    finally:  # whatever the disk says, its address must not be lost
        _print(msgspec.structs.asdict(made), as_json=as_json)
    click.echo(f"noted in {directory.contract_file}; swarm-root run --rpc … pays by it", err=True)


def _confirm(plan: DeployPlan, *, yes: bool) -> None:
    """Show what it costs, and ask; without a terminal nothing is sent unless it was agreed to."""
    click.echo(
        f"deploying from {plan.payer} on chain {plan.chain_id}: at most {plan.gas:,} gas at "
        f"{plan.max_fee_wei / GWEI:g} gwei, {show_wei(plan.cost_wei)}; exit delay {plan.exit_delay_s:,} s",
        err=True,
    )
    if yes:
        return
    if not sys.stdin.isatty():
        raise ConfigurationError("there is no terminal to confirm this on", hint="give --yes; nothing was sent")
    click.confirm("deploy it?", abort=True, err=True)


def _refuse_busy_key(settings: RootSettings, payer: str) -> None:
    sender = read_money(settings, lambda money: money.sender(payer))
    if sender is not None:
        raise ConfigurationError(
            f"the root signs with the key of {payer} already, for {sender.contract} on chain {sender.chain_id}",
            hint="deploying by it would make the root stop; name another keystore with --chain-key",
        )


@contract.command(
    examples=[
        ("the one that was deployed from here", "swarm-root contract show --rpc http://127.0.0.1:8545"),
        (
            "any other",
            "swarm-root contract show --rpc URL --contract 0x5FbDB2315678afecb367f032d93F642f64180aa3 --json",
        ),
    ],
)
@click.option("--chain-id", type=click.IntRange(1), help="refuse a node of any other chain")
@click.option("--json", "as_json", is_flag=True, help="one JSON object on stdout")
@options("data", "chain_key", "rpc", "contract")
def show(settings: RootSettings, chain_id: int | None, as_json: bool) -> None:
    """Check a deployed contract: its code, its version, who pays from it, and what it holds.

    Ends with 2 where the code isn't the one that this program was built with.
    """
    from rendezvous.chain import deploy as chains

    url, address = rpc_of(settings), contract_of(settings)
    kept = None if settings.contract is not None else find(settings).contract()
    if kept is not None and chain_id is None:
        chain_id = kept.chain_id
    payer = kept.payer if kept is not None and not keystore_of(settings).exists() else payer_of(settings)
    look = chains.look_at(chains.open_chain(url, chain_id=chain_id), address, payer)
    shown = attrs.asdict(look)
    if kept is not None:
        shown |= {"deployed_by": kept.payer, "deployed_in_block": kept.block}
    _print(shown, as_json=as_json)
    if not look.is_ours:
        raise ConfigurationError(
            f"the code at {address} isn't that of this program's contract", hint="send it no ether; deploy another"
        )


def _print(facts: dict[str, Any], *, as_json: bool) -> None:
    """A line a fact; or JSON, in which wei are decimal strings."""
    if as_json:
        import orjson

        told = {name: str(value) if _is_wei(name, value) else value for name, value in facts.items()}
        click.echo(orjson.dumps(told, option=orjson.OPT_INDENT_2).decode())
        return
    show_facts({_label(name): _shown(name, value) for name, value in facts.items()})


def _label(name: str) -> str:
    return LABELS.get(name, name.removesuffix("_wei").removesuffix("_s").replace("_", " "))


def _is_wei(name: str, value: Any) -> bool:
    return name.endswith("_wei") and value is not None


def _shown(name: str, value: Any) -> str:
    if _is_wei(name, value):
        return show_wei(value)
    if isinstance(value, bool):
        return "yes" if value else "no"
    if value is None:
        return "unknown"
    return f"{value:,} s" if name.endswith("_s") else str(value)
