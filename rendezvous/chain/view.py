"""The outbox's settings, its snapshot of the chain, and the conditions that it reports."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Any, Final

import attrs

from rendezvous.chain import escrow
from rendezvous.chain.contract import MAX_GAS, PayerOnChain
from rendezvous.chain.hardhat import add_reset_hint
from rendezvous.chain.rpc import Call, check_results
from rendezvous.ledger.money.ops import Backlog, Sender, Transaction, TxState
from swarm.errors import RpcError
from swarm.eth import calldata
from swarm.eth.json_rpc import is_unknown_method
from swarm.model import Wei

#: An upper bound on the block time of supported chains.
BLOCK_S: Final = 15.0
#: The lag of the finalized block: up to three epochs of 32 slots.
FINALIZED_BLOCKS: Final = 96
_GET_RECEIPT: Final = "eth_getTransactionReceipt"


@attrs.frozen(kw_only=True)
class OutboxRules:
    """Operator settings for the outbox.

    Args:
        finality_blocks: Confirmations required for finality, each of at least a second. Also the fallback if the node
            has no finalized block.
        finalized_tag: Use the node's ``finalized`` block to determine finality.
        watch_blocks: Further final blocks during which a transaction is watched for reorgs. See also ``watch_s``.
        stuck_blocks: Blocks to wait before bumping a pending transaction's fees. See also ``stuck_s``.
        max_fee_wei: The maximum fee per gas.
        max_in_flight: The maximum number of transactions that are not yet final.
        linger_s: The time that a task's funding or settlement waits for its batch to fill while the sender is busy.
        foreign_nonce_grace_s: The time a nonce must appear foreign before that is trusted. Load-balanced nodes may lag.
        alert_after_s: The time payments may be blocked before an alert is raised.
        stuck_s: The time to wait before bumping a pending transaction's fees, however fast blocks arrive.
        watch_s: The time for which a final transaction is watched, however fast blocks arrive.
        max_transaction_gas_wei: The most that one transaction's gas may cost. See ``gas_limits`` for the default.
        max_daily_gas_wei: The most that gas may cost in a day. See ``gas_limits`` for the default.
    """

    finality_blocks: int = 12
    finalized_tag: bool = False
    watch_blocks: int = 64
    stuck_blocks: int = 5
    max_fee_wei: Wei = 100 * 10**9
    max_in_flight: int = 8
    linger_s: float = 30.0
    foreign_nonce_grace_s: float = 30.0
    alert_after_s: float = 120.0
    stuck_s: float = 30.0
    watch_s: float = 300.0
    max_transaction_gas_wei: Wei | None = None
    max_daily_gas_wei: Wei | None = None

    @property
    def final_after_s(self) -> float:
        """The maximum time to finality on a healthy chain."""
        return BLOCK_S * max(self.finality_blocks, FINALIZED_BLOCKS if self.finalized_tag else 0)


class ChainAlertCode(StrEnum):
    """Alert codes for payment problems."""

    CHAIN_LOST = "chain_lost"
    CHAIN_UNREACHABLE = "chain_unreachable"
    CHAIN_REFUSES = "chain_refuses"
    CHAIN_DEAR = "chain_dear"
    NOT_MINED = "not_mined"
    NOT_FINAL = "not_final"
    WALLET_EMPTY = "wallet_empty"
    SENDER_STOPPED = "sender_stopped"
    PARKED = "parked"
    FUNDING_WAITS = "funding_waits"
    BATCH_FAILS = "batch_fails"
    BATCH_REVERTS = "batch_reverts"
    AUDIT_DIFFERS = "audit_differs"
    AUDIT_OVERDUE = "audit_overdue"
    GAS_LIMIT = "gas_limit"


@attrs.frozen
class AlertCondition:
    """A payment problem and its remedy. It raises an alert if it persists, or immediately if it is urgent."""

    code: ChainAlertCode
    message: str
    hint: str
    urgent: bool = attrs.field(default=False, kw_only=True)


@attrs.frozen(kw_only=True)
class Receipt:
    """The block, status and gas fee of a mined transaction."""

    number: int
    block_hash: str
    ok: bool
    fee_wei: Wei | None = None


@attrs.frozen(kw_only=True)
class ChainView:
    """A snapshot of the chain state that one outbox round needs.

    Args:
        head: The latest block number.
        timestamp: The latest block's Unix time.
        final: The latest final block number, negative if there is none.
        nonce: The sender's next nonce at the latest block.
        final_nonce: The sender's next nonce at the latest final block.
        wallet_wei: The sender's wallet balance.
        escrow_wei: The sender's free escrow balance.
        receipts: The receipts of mined attempts, by hash.
        known: The hashes of attempts that are in the mempool or mined.
        hashes: The canonical block hash at each queried height, or None if there is no such block.
        anchor_hash: The block hash at the sender's anchor height.
        has_contract: True if there is code at the contract's address.
        unanswered: The error message for each attempt whose lookup failed, by hash.
        block_gas: The latest block's gas limit.
    """

    head: int
    final: int
    timestamp: int
    base_fee_wei: Wei
    tip_wei: Wei
    nonce: int
    final_nonce: int
    wallet_wei: Wei
    escrow_wei: Wei
    receipts: Mapping[str, Receipt]
    known: frozenset[str]
    hashes: Mapping[int, str | None]
    anchor_hash: str | None
    has_contract: bool = True
    unanswered: Mapping[str, str] = attrs.field(factory=dict)
    block_gas: int = MAX_GAS

    def lost(self, sender: Sender) -> AlertCondition | None:
        """Return an alert condition if this is not the chain that the ledger recorded."""
        if self.anchor_hash != sender.anchor_hash:
            actual = "no such block" if self.anchor_hash is None else f"a different block ({self.anchor_hash})"
            message = (
                f"the chain does not match the ledger: block {sender.anchor_number} was "
                f"{sender.anchor_hash}, but the node has {actual}; nothing is signed or sent"
            )
            hint = (
                "the node lost its state, or --rpc points to another chain; restore the node's data or "
                "correct --rpc, and payments resume automatically"
            )
        elif not self.has_contract:
            message = f"there is no contract at {sender.contract} on this chain; nothing is signed or sent"
            hint = (
                "the node lost its state or is far behind, or --contract is wrong; payments resume once this is fixed"
            )
        else:
            return None
        return AlertCondition(ChainAlertCode.CHAIN_LOST, message, add_reset_hint(hint, sender.chain_id), urgent=True)


async def fetch_view(chain: PayerOnChain, backlog: Backlog, *, previous: ChainView | None = None) -> ChainView:
    """Fetch the sender's balances and nonces, and the status of its tracked transactions.

    Args:
        chain: Contract queries for the sender.
        backlog: The sender's outstanding work.
        previous: The last view. Its receipts are reused while the newest of their blocks is canonical, because a
            block's hash covers all earlier blocks.
    """
    reused = _find_confirmed_receipts(backlog, previous)
    hashes = {receipt.number: receipt.block_hash for receipt in reused.values()}
    newest = sorted(hashes)[-1:]
    watched = [tx for tx in backlog.transactions if tx.mined_tx not in reused]
    view = await _fetch_transactions(chain, backlog.sender, watched)
    heights = {tx.mined_number for tx in watched if tx.mined_number is not None}
    heights |= {receipt.number for receipt in view.receipts.values()}
    view = await _add_blocks(view, chain, sorted({*heights, *newest}))
    if any(view.hashes.get(height) != hashes[height] for height in newest):
        return await fetch_view(chain, backlog)
    return attrs.evolve(view, receipts={**reused, **view.receipts}, hashes={**hashes, **view.hashes})


def _find_confirmed_receipts(backlog: Backlog, view: ChainView | None) -> dict[str, Receipt]:
    """Return the receipts on which the ledger and a view agree, by transaction hash."""
    if view is None:
        return {}
    confirmed = {}
    for tx in backlog.transactions:
        receipt = view.receipts.get(tx.mined_tx or "")
        if tx.mined_tx and receipt and receipt.block_hash == tx.mined_hash == view.hashes.get(receipt.number):
            confirmed[tx.mined_tx] = receipt
    return confirmed


async def _fetch_account(chain: PayerOnChain, sender: Sender, lookups: list[Call]) -> tuple[ChainView, list[Any]]:
    """Fetch the sender's state at the latest block, and run further calls in the same batch."""
    balance_of = {"from": chain.payer, "to": chain.contract, "data": "0x" + calldata.balance_call(chain.payer).hex()}
    calls: list[Call] = [
        ("eth_getBlockByNumber", ["latest", False]),
        ("eth_maxPriorityFeePerGas", []),
        ("eth_getTransactionCount", [chain.payer, "latest"]),
        ("eth_getBalance", [chain.payer, "latest"]),
        ("eth_call", [balance_of, "latest"]),
        ("eth_getBlockByNumber", [hex(sender.anchor_number), False]),
        *chain.finality.calls,
    ]
    results = await chain.rpc.batch([*calls, *lookups])
    latest, tip, nonce, wallet, balance, anchor, *finalized = results[: len(calls)]
    check_results([latest, nonce, wallet, balance, anchor])
    if isinstance(tip, RpcError) and not is_unknown_method(tip):
        raise tip
    head = int(latest["number"], 16)
    await chain.finality.measure_pace(chain.rpc, head)
    view = ChainView(
        head=head,
        final=chain.finality.number(head, finalized),
        timestamp=int(latest["timestamp"], 16),
        base_fee_wei=int(latest.get("baseFeePerGas") or "0x0", 16),
        tip_wei=0 if isinstance(tip, RpcError) else int(tip, 16),
        nonce=int(nonce, 16),
        final_nonce=0,
        wallet_wei=int(wallet, 16),
        escrow_wei=escrow.decode_balance(balance),
        receipts={},
        known=frozenset(),
        hashes={},
        anchor_hash=anchor["hash"] if isinstance(anchor, dict) else None,
        has_contract=balance != "0x",
        block_gas=int(latest.get("gasLimit") or hex(MAX_GAS), 16),
    )
    return view, results[len(calls) :]


async def _fetch_transactions(chain: PayerOnChain, sender: Sender, transactions: Sequence[Transaction]) -> ChainView:
    """Fetch the sender's state, and look up every attempt of these transactions."""
    calls: list[Call] = []
    for tx in transactions:
        calls += [(_GET_RECEIPT, [attempt.hash]) for attempt in tx.attempts]
        if tx.state is not TxState.FINAL:
            calls += [("eth_getTransactionByHash", [attempt.hash]) for attempt in tx.attempts]
    view, results = await _fetch_account(chain, sender, calls)
    receipts: dict[str, Receipt] = {}
    known: set[str] = set()
    unanswered: dict[str, str] = {}
    for (method, (tx_hash,)), result in zip(calls, results, strict=True):
        if isinstance(result, RpcError) and tx_hash not in receipts:
            unanswered[tx_hash] = result.message
        elif isinstance(result, dict) and method == _GET_RECEIPT:
            receipts[tx_hash] = _receipt(result)
        elif isinstance(result, dict):
            known.add(tx_hash)
    return attrs.evolve(view, receipts=receipts, known=frozenset(known), unanswered=unanswered)


async def _add_blocks(view: ChainView, chain: PayerOnChain, heights: list[int]) -> ChainView:
    """Add the block hashes at these heights, and the nonce at the final block."""
    *blocks, final_nonce = await chain.rpc.batch(
        [
            *(("eth_getBlockByNumber", [hex(height), False]) for height in heights),
            ("eth_getTransactionCount", [chain.payer, hex(max(0, view.final))]),
        ]
    )
    return attrs.evolve(
        view,
        final_nonce=0 if isinstance(final_nonce, RpcError) else int(final_nonce, 16),
        hashes={
            height: block["hash"] if isinstance(block, dict) else None
            for height, block in zip(heights, blocks, strict=True)
            if not isinstance(block, RpcError)
        },
    )


def _receipt(result: Mapping[str, Any]) -> Receipt:
    fee_wei = None
    if result.get("gasUsed") and result.get("effectiveGasPrice"):
        # OP Stack chains charge for posting the transaction's data separately.
        fee_wei = int(result["gasUsed"], 16) * int(result["effectiveGasPrice"], 16) + int(
            result.get("l1Fee") or "0", 16
        )
    return Receipt(
        number=int(result["blockNumber"], 16),
        block_hash=result["blockHash"],
        ok=int(result["status"], 16) == 1,
        fee_wei=fee_wei,
    )
