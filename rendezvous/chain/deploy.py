"""Deployment and inspection of the escrow contract.

This is the only module that uses web3. The import takes almost a second, so it is deferred. The outbox uses our own
JSON-RPC client because web3's provider retries requests.
"""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Iterator
from json import JSONDecodeError
from typing import TYPE_CHECKING, Any, Final

import attrs

from rendezvous.chain import escrow
from rendezvous.chain.contract import choose_gas_limit
from rendezvous.chain.fees import first_fees
from rendezvous.chain.hardhat import add_reset_hint
from rendezvous.chain.keys import LocalSigner
from rendezvous.directory import ContractFile
from swarm.errors import ConfigurationError, RpcError, RpcUnreachable
from swarm.eth.amounts import show_wei
from swarm.eth.confirmations import await_receipt
from swarm.eth.json_rpc import redact_url
from swarm.model import Address, Wei
from swarm.system.net.error_text import reason_of

if TYPE_CHECKING:
    from eth_typing import ChecksumAddress
    from web3 import Web3

TIMEOUT_S: Final = 10.0
#: The range of exit delays that the contract accepts.
EXIT_DELAY_S: Final = range(60, 30 * 86_400 + 1)


@attrs.frozen(kw_only=True)
class DeployPlan:
    """The parameters and cost of a deployment.

    Args:
        exit_delay_s: The time a worker has to redeem after the payer starts reclaiming collateral.
        gas: The gas limit.
        max_fee_wei: The maximum fee per gas.
    """

    chain_id: int
    payer: Address
    exit_delay_s: int
    nonce: int
    gas: int
    max_fee_wei: Wei
    tip_wei: Wei

    @property
    def cost_wei(self) -> Wei:
        """The maximum total cost."""
        return self.gas * self.max_fee_wei


class Deployment(ContractFile, frozen=True, kw_only=True):
    """A newly deployed contract."""

    gas_used: int
    cost_wei: Wei

    def to_file(self) -> ContractFile:
        """Return the fields that the data directory keeps."""
        return ContractFile(**{name: getattr(self, name) for name in ContractFile.__struct_fields__})


@attrs.frozen(kw_only=True)
class ContractInfo:
    """The result of inspecting a deployed contract.

    Args:
        code_sha256: The hash of the runtime code, with immutables zeroed.
        is_ours: True if the code matches the bundled contract.
        version: The EIP-712 domain version.
        contract_wei: The total ether held by the contract.
        balance_wei: The payer's free escrow balance.
        ether_wei: The payer's wallet balance.
    """

    chain_id: int
    contract: Address
    code_sha256: str
    is_ours: bool
    version: str | None
    exit_delay_s: int | None
    contract_wei: Wei
    payer: Address
    balance_wei: Wei | None
    ether_wei: Wei
    block: int


def open_chain(url: str, *, chain_id: int | None) -> Web3:
    """Connect to a node with web3 and verify its chain ID.

    Raises:
        RpcUnreachable: The node did not respond.
        ConfigurationError: The node is on a different chain.
    """
    from requests import HTTPError
    from web3 import HTTPProvider, Web3
    from web3.middleware import ExtraDataToPOAMiddleware

    # No retries: the node may have accepted a request even though its response was lost.
    provider = HTTPProvider(url, request_kwargs={"timeout": TIMEOUT_S}, exception_retry_configuration=None)
    chain = Web3(provider)
    # Proof-of-authority chains put a signature in a block's extraData, which web3 would reject as too long.
    chain.middleware_onion.inject(ExtraDataToPOAMiddleware, layer=0)
    with _translate_errors(chain):
        try:
            actual_id = chain.eth.chain_id
        except (HTTPError, JSONDecodeError) as exc:
            response = exc.response if isinstance(exc, HTTPError) else None
            problem = "invalid JSON" if response is None else f"HTTP {response.status_code}"
            raise RpcUnreachable(
                redact_url(url),
                f"the server answered a JSON-RPC request with {problem}",
                hint="check that --rpc is the URL of an Ethereum node, such as http://127.0.0.1:8545",
            ) from exc
    if chain_id is not None and actual_id != chain_id:
        raise ConfigurationError(
            f"the node at {redact_url(url)} is on chain {actual_id}, not {chain_id}",
            hint="set --rpc to a node on the intended chain; nothing was sent",
        )
    return chain


def _node_url(chain: Web3) -> str:
    return redact_url(str(getattr(chain.provider, "endpoint_uri", "")))


@contextlib.contextmanager
def _translate_errors(chain: Web3) -> Iterator[None]:
    """Convert web3 errors to ``RpcError`` (error response) or ``RpcUnreachable`` (no valid response)."""
    from requests import RequestException
    from web3.exceptions import Web3Exception, Web3RPCError

    try:
        yield
    except Web3RPCError as exc:
        error = (exc.rpc_response or {}).get("error", {})
        raise RpcError(int(error.get("code") or 0), str(error.get("message") or exc)) from exc
    except (RequestException, OSError, ValueError) as exc:
        raise RpcUnreachable(_node_url(chain), reason_of(exc)) from exc
    except Web3Exception as exc:
        raise RpcError(0, str(exc)) from exc


def plan_deployment(chain: Web3, payer: Address, *, exit_delay_s: int, max_fee_wei: Wei) -> DeployPlan:
    """Estimate a deployment without sending anything.

    Args:
        chain: A connection from ``open_chain``.
        payer: The deploying account.
        exit_delay_s: The constructor argument.
        max_fee_wei: The operator's maximum fee per gas.

    Raises:
        ConfigurationError: The delay is out of range, gas is too expensive, or the payer has insufficient funds or a
            pending transaction.
        RpcUnreachable: The node did not respond.
    """
    if exit_delay_s not in EXIT_DELAY_S:
        raise ConfigurationError("--exit-delay must be between 1 minute and 30 days")
    with _translate_errors(chain):
        account = _add_checksum(payer)
        block = chain.eth.get_block("latest")
        base_fee_wei, tip_wei = int(block["baseFeePerGas"]), int(chain.eth.max_priority_fee)
        fees = first_fees(base_fee_wei=base_fee_wei, tip_wei=tip_wei, cap_wei=max_fee_wei)
        if fees is None:
            raise ConfigurationError(
                f"the gas price is {base_fee_wei + tip_wei} wei, more than --max-fee",
                hint="wait for lower gas prices, or raise --max-fee; nothing was sent",
            )
        estimate = _constructor(chain, exit_delay_s).estimate_gas({"from": account})
        balance_wei = chain.eth.get_balance(account)
        pending = chain.eth.get_transaction_count(account, "pending")
        plan = DeployPlan(
            chain_id=chain.eth.chain_id,
            payer=payer,
            exit_delay_s=exit_delay_s,
            nonce=chain.eth.get_transaction_count(account, "latest"),
            gas=choose_gas_limit(estimate, block_gas=block["gasLimit"]),
            max_fee_wei=fees.max_fee_wei,
            tip_wei=fees.tip_wei,
        )
    if pending != plan.nonce:
        raise ConfigurationError(
            f"{payer} has a pending transaction", hint="try again after it is mined; nothing was sent"
        )
    if plan.cost_wei > balance_wei:
        raise ConfigurationError(
            f"{payer} has {show_wei(balance_wei)}, but deploying may cost {show_wei(plan.cost_wei)}",
            hint=f"send ether to {payer}; nothing was sent",
        )
    return plan


def deploy(chain: Web3, signer: LocalSigner, plan: DeployPlan) -> Deployment:
    """Deploy the contract and wait until it is mined.

    Raises:
        ConfigurationError: The transaction reverted or was not confirmed in time.
        RpcUnreachable: The node did not respond. The contract may still have been deployed.
        RpcError: The node rejected the transaction.
    """
    from web3.exceptions import TransactionNotFound

    fees: Any = {"gas": plan.gas, "maxFeePerGas": plan.max_fee_wei, "maxPriorityFeePerGas": plan.tip_wei}
    transaction = _constructor(chain, plan.exit_delay_s).build_transaction(
        {"from": plan.payer, "chainId": plan.chain_id, "nonce": plan.nonce, "value": 0, **fees}
    )
    signed = signer.sign_transaction({"type": 2, **{k: v for k, v in transaction.items() if k != "from"}})

    def fetch_receipt() -> Any:
        with _translate_errors(chain), contextlib.suppress(TransactionNotFound):
            return chain.eth.get_transaction_receipt(signed.hash)  # type: ignore[arg-type]

    with _translate_errors(chain):
        chain.eth.send_raw_transaction(signed.raw)
    receipt = await_receipt(
        fetch_receipt, f"the deployment {signed.hash}", hint="it may still be mined, so check it before deploying again"
    )
    if receipt["status"] != 1 or receipt["contractAddress"] is None:
        raise ConfigurationError(f"the deployment {signed.hash} failed on the chain", hint="no contract was created")
    return Deployment(
        chain_id=plan.chain_id,
        contract=receipt["contractAddress"],
        block=receipt["blockNumber"],
        payer=plan.payer,
        exit_delay_s=plan.exit_delay_s,
        transaction=signed.hash,
        gas_used=receipt["gasUsed"],
        cost_wei=receipt["gasUsed"] * receipt["effectiveGasPrice"],
    )


def _constructor(chain: Web3, exit_delay_s: int) -> Any:
    contract = chain.eth.contract(abi=escrow.abi(), bytecode=escrow.bytecode())
    return contract.constructor(exit_delay_s)


def inspect_contract(chain: Web3, contract: Address, payer: Address) -> ContractInfo:
    """Inspect a contract and a payer's balances, all at the same block.

    Raises:
        ConfigurationError: There is no code at the address.
        RpcUnreachable: The node did not respond.
    """
    with _translate_errors(chain):
        block, address = chain.eth.block_number, _add_checksum(contract)
        code = bytes(chain.eth.get_code(address, block))
        if not code:
            raise ConfigurationError(
                f"there is no contract at {contract} on chain {chain.eth.chain_id} ({_node_url(chain)})",
                hint=add_reset_hint("check --contract and --rpc", chain.eth.chain_id),
            )
        digest = hashlib.sha256(escrow.mask_immutables(code)).hexdigest()
        is_ours = digest == escrow.runtime_sha256()
        version = exit_delay_s = balance_wei = None
        if is_ours:
            calls = chain.eth.contract(address=address, abi=escrow.abi()).functions
            version = calls.eip712Domain().call(block_identifier=block)[2]
            exit_delay_s = calls.EXIT_DELAY().call(block_identifier=block)
            balance_wei = calls.balanceOf(payer).call(block_identifier=block)
        return ContractInfo(
            chain_id=chain.eth.chain_id,
            contract=contract,
            code_sha256=digest,
            is_ours=is_ours,
            version=version,
            exit_delay_s=exit_delay_s,
            contract_wei=chain.eth.get_balance(address, block),
            payer=payer,
            balance_wei=balance_wei,
            ether_wei=chain.eth.get_balance(_add_checksum(payer), block),
            block=block,
        )


def _add_checksum(address: Address) -> ChecksumAddress:
    from eth_utils.address import to_checksum_address

    return to_checksum_address(address)
