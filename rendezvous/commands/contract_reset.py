"""The steps of ``swarm-root contract reset``, which starts again on a restarted Hardhat node.

It creates a new payer key, because the ledger's nonces and the workers' vouchers belong to the old one. Nothing is
deleted, and an interrupted reset can be repeated.
"""

from __future__ import annotations

import secrets
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import attrs

from rendezvous.chain.deploy import Deployment, deploy, open_chain, plan_deployment
from rendezvous.chain.hardhat import HARDHAT_CHAIN_ID
from rendezvous.chain.keys import LocalSigner
from rendezvous.chain.keystore import make_keystore, read_passphrase, unlock
from rendezvous.commands.base import apply, keystore_of, open_node, read_money, rpc_of
from rendezvous.commands.ledger import existing_ledger
from rendezvous.directory import ContractFile, RootDirectory
from rendezvous.ledger.backup import check_no_roots_running
from rendezvous.ledger.money.ops import Sender
from rendezvous.ledger.money.reset import MoveOpenRewards
from rendezvous.settings import RootSettings
from swarm.errors import ConfigurationError, RpcError
from swarm.eth.chain_reader import ChainReader
from swarm.model import Wei
from swarm.system.files.atomic import write_private

TEST_FUNDS_WEI: Final = 100 * 10**18
_UNCHANGED: Final = "nothing was changed"


@attrs.frozen(kw_only=True)
class Reset:
    """The outcome of a reset.

    Args:
        open_rewards: The number of rewards that the new wallet takes over.
        previous: The directory with the previous wallet and contract file.
    """

    deployment: Deployment
    open_rewards: int
    previous: Path


def reset_contract(settings: RootSettings, directory: RootDirectory, *, exit_delay_s: int, max_fee_wei: Wei) -> Reset:
    """Replace the wallet and the contract of a locked data directory.

    Raises:
        ConfigurationError: A chain other than Hardhat's is involved, the contract still exists, or a root is running.
    """
    saved = directory.contract()
    senders = read_money(settings, lambda money: money.list_senders())
    with existing_ledger(settings) as (engine, _):
        check_no_roots_running(engine)  # another root would keep assigning rewards to the old key
    key = secrets.token_bytes(32)
    signer = LocalSigner(key)
    with open_node(settings, chain_id=HARDHAT_CHAIN_ID) as node:
        _check_lost(node, saved, senders)
        passphrase = read_passphrase(settings.passphrase_file)
        unlock(keystore_of(settings), passphrase)  # a mistyped passphrase must not encrypt the new key
        try:
            node.call("hardhat_setBalance", signer.address, hex(TEST_FUNDS_WEI))
        except RpcError as exc:
            raise ConfigurationError(f"the node gives no test ether: {exc}", hint=_UNCHANGED) from exc
    chain = open_chain(rpc_of(settings), chain_id=HARDHAT_CHAIN_ID)
    plan = plan_deployment(chain, signer.address, exit_delay_s=exit_delay_s, max_fee_wei=max_fee_wei)
    deployment = deploy(chain, signer, plan)

    previous = Path(tempfile.mkdtemp(prefix="before-reset-", dir=directory.path))
    for file in (directory.wallet, directory.contract_file):
        if file.exists():
            write_private(previous / file.name, file.read_bytes())
    wallet = previous / "new-wallet.json"
    make_keystore(wallet, passphrase, key=key)
    open_rewards = apply(settings, MoveOpenRewards(payer=signer.address))
    wallet.replace(directory.wallet)
    directory.save_contract(deployment.to_file())  # last, because this marks the reset as complete
    return Reset(deployment=deployment, open_rewards=open_rewards, previous=previous)


def _check_lost(node: ChainReader, saved: ContractFile | None, senders: Sequence[Sender]) -> None:
    """Require that each contract that this root has used was on Hardhat's chain, and is not on this node."""
    records: list[ContractFile | Sender] = [*senders]
    if saved is not None:
        records.append(saved)
    if not records:
        raise ConfigurationError("this root has no contract yet", hint="run: swarm-root contract deploy --rpc URL")
    for record in records:
        if record.chain_id != HARDHAT_CHAIN_ID:
            raise ConfigurationError(
                f"this root has used {record.contract} on chain {record.chain_id}, which may hold real funds",
                hint=f"use another data directory for Hardhat; {_UNCHANGED}",
            )
    # The ledger's record takes precedence: deploying again with the same key gives the same address.
    for record in {record.contract: record for record in reversed(records)}.values():
        if _exists(node, record):
            raise ConfigurationError(
                f"the contract {record.contract} is still on this chain", hint=f"no reset is needed; {_UNCHANGED}"
            )


def _exists(node: ChainReader, record: ContractFile | Sender) -> bool:
    if node.call("eth_getCode", record.contract, "latest") == "0x":
        return False
    if isinstance(record, ContractFile):
        return True
    anchor = node.call("eth_getBlockByNumber", hex(record.anchor_number), False)
    return anchor is not None and anchor["hash"] == record.anchor_hash
