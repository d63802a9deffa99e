"""The outbox's settings, its snapshot of the chain, and the conditions that it reports."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Final

import attrs

from rendezvous.chain import escrow
from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.rpc import Call, check_results
from rendezvous.money.ops import Backlog, Sender, TxState
from swarm.errors import RpcError
from swarm.eth import calldata
from swarm.eth.json_rpc import is_unknown_method
from swarm.model import Wei

#: An upper bound on the block time of supported chains.
BLOCK_S: Final = 15.0
#: The lag of the finalized block: up to three epochs of 32 slots.
FINALIZED_BLOCKS: Final = 96


@attrs.frozen(kw_only=True)
class OutboxRules:
    """Operator settings for the outbox.

    Args:
        finality_blocks: Confirmations required for finality. Also the fallback if the node has no finalized block.
        finalized_tag: Use the node's ``finalized`` block to determine finality.
        watch_blocks: Further final blocks during which a final transaction is watched for reorgs.
        stuck_blocks: Blocks to wait before bumping a pending transaction's fees.
        max_fee_wei: The maximum fee per gas.
        max_in_flight: The maximum number of transactions that are not yet final.
        linger_s: The time an intent waits for its batch to fill while another transaction is in flight.
        foreign_nonce_grace_s: The time a nonce must appear foreign before that is trusted. Load-balanced nodes may lag.
        alert_after_s: The time payments may be blocked before an alert is raised.
    """

    finality_blocks: int = 12
    finalized_tag: bool = False
    watch_blocks: int = 64
    stuck_blocks: int = 5
    max_fee_wei: Wei = 100 * 10**9
    max_in_flight: int = 8
    linger_s: float = 1.0
    foreign_nonce_grace_s: float = 30.0
    alert_after_s: float = 120.0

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
    AUDIT_DIFFERS = "audit_differs"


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
        least_tip_wei: The minimum tip that the mempool has reported.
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
    least_tip_wei: Wei = 0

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
        return AlertCondition(ChainAlertCode.CHAIN_LOST, message, hint, urgent=True)


async def fetch_view(chain: PayerOnChain, backlog: Backlog, *, least_tip_wei: Wei) -> ChainView:
    """Fetch the sender's balances and nonces, and the status of its tracked transactions.

    ``least_tip_wei`` is the minimum tip that the node's mempool has reported.
    """
    balance_of = {"from": chain.payer, "to": chain.contract, "data": "0x" + calldata.balance_call(chain.payer).hex()}
    sent = [attempt.hash for tx in backlog.transactions for attempt in tx.attempts]
    pooled = [attempt.hash for tx in backlog.transactions if tx.state is not TxState.FINAL for attempt in tx.attempts]
    calls: list[Call] = [
        ("eth_getBlockByNumber", ["latest", False]),
        ("eth_maxPriorityFeePerGas", []),
        ("eth_getTransactionCount", [chain.payer, "latest"]),
        ("eth_getBalance", [chain.payer, "latest"]),
        ("eth_call", [balance_of, "latest"]),
        ("eth_getBlockByNumber", [hex(backlog.sender.anchor_number), False]),
        *chain.finality.calls,
    ]
    first_lookup = len(calls)
    calls += [("eth_getTransactionReceipt", [tx_hash]) for tx_hash in sent]
    calls += [("eth_getTransactionByHash", [tx_hash]) for tx_hash in pooled]
    results = await chain.rpc.batch(calls)
    latest, tip, nonce, wallet, balance, anchor, *finalized = results[:first_lookup]
    check_results([latest, nonce, wallet, balance, anchor])
    if isinstance(tip, RpcError) and not is_unknown_method(tip):
        raise tip
    lookups = list(zip([*sent, *pooled], results[first_lookup:], strict=True))
    receipts = {tx_hash: _receipt(result) for tx_hash, result in lookups[: len(sent)] if isinstance(result, dict)}
    head = int(latest["number"], 16)
    final = chain.finality.number(head, finalized)
    heights = sorted(
        {tx.mined_number for tx in backlog.transactions if tx.mined_number is not None}
        | {receipt.number for receipt in receipts.values()}
    )
    *blocks, final_nonce = await chain.rpc.batch(
        [
            *(("eth_getBlockByNumber", [hex(height), False]) for height in heights),
            ("eth_getTransactionCount", [chain.payer, hex(max(0, final))]),
        ]
    )
    return ChainView(
        head=head,
        final=final,
        timestamp=int(latest["timestamp"], 16),
        base_fee_wei=int(latest.get("baseFeePerGas") or "0x0", 16),
        tip_wei=max(least_tip_wei, 0 if isinstance(tip, RpcError) else int(tip, 16)),
        nonce=int(nonce, 16),
        final_nonce=0 if isinstance(final_nonce, RpcError) else int(final_nonce, 16),
        wallet_wei=int(wallet, 16),
        escrow_wei=escrow.decode_balance(balance),
        receipts=receipts,
        known=frozenset(tx_hash for tx_hash, result in lookups[len(sent) :] if isinstance(result, dict)),
        hashes={
            height: block["hash"] if isinstance(block, dict) else None
            for height, block in zip(heights, blocks, strict=True)
            if not isinstance(block, RpcError)
        },
        anchor_hash=anchor["hash"] if isinstance(anchor, dict) else None,
        has_contract=balance != "0x",
        unanswered={
            tx_hash: result.message
            for tx_hash, result in lookups
            if isinstance(result, RpcError) and tx_hash not in receipts
        },
        least_tip_wei=least_tip_wei,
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
