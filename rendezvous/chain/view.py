"""What the chain shows of a payer's transactions, what may be in the way of money, and what an operator may set."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Final

import attrs

from rendezvous.chain import escrow
from rendezvous.chain.contract import PayerOnChain
from rendezvous.chain.rpc import Call, check_answers
from rendezvous.money.ops import Book, Sender, TxState
from swarm.errors import RpcSaid
from swarm.eth import calldata
from swarm.eth.json_rpc import is_unknown_method
from swarm.model import Wei

#: How long a block takes at most on the chains that we know, seconds.
BLOCK_S: Final = 15.0
#: How far the finalized block is behind: two to three epochs of 32 slots.
FINALIZED_BLOCKS: Final = 96


@attrs.frozen(kw_only=True)
class Rules:
    """What an operator may set of the outbox.

    Args:
        finality_blocks: a transaction is final with so many blocks on top of its own; also where the chain is asked for
            its finalized block and has none.
        finalized_tag: a transaction is final when the chain says so of its block.
        watch_blocks: a final one's block is looked at until so many final ones are on top.
        stuck_blocks: one that wasn't included in so many gets higher fees.
        max_fee_wei: the most that is offered for a unit of gas.
        in_flight_most: transactions that may be under way at once.
        linger_s: an intent waits this long for others to share its batch while a transaction is under way.
        doubt_s: how long the chain must show that a nonce was used by another before that counts: nodes behind one
            address may lag.
        alert_after_s: what keeps money from moving for so long raises an alert.
    """

    finality_blocks: int = 12
    finalized_tag: bool = False
    watch_blocks: int = 64
    stuck_blocks: int = 5
    max_fee_wei: Wei = 100 * 10**9
    in_flight_most: int = 8
    linger_s: float = 1.0
    doubt_s: float = 30.0
    alert_after_s: float = 120.0

    @property
    def final_after_s(self) -> float:
        """How long a transaction takes at most to be final on a chain that grows, seconds."""
        return BLOCK_S * max(self.finality_blocks, FINALIZED_BLOCKS if self.finalized_tag else 0)


class WorryCode(StrEnum):
    """What keeps money from moving."""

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
class Worry:
    """What keeps money from moving, and what to do about it; an alert if it lasts, or at once."""

    code: WorryCode
    message: str
    hint: str
    at_once: bool = attrs.field(default=False, kw_only=True)


@attrs.frozen(kw_only=True)
class Receipt:
    """Where a transaction was included, and whether it succeeded."""

    number: int
    block_hash: str
    ok: bool


@attrs.frozen(kw_only=True)
class ChainView:
    """What the chain shows, read in one exchange.

    Args:
        head: the newest block's number.
        timestamp: its time, Unix seconds.
        final: the newest final block's number; below zero where there is none.
        nonce: the sender's next one on the newest block.
        final_nonce: its next one on the newest final block.
        wallet_wei: the sender's ether.
        escrow_wei: the sender's balance in the contract.
        receipts: of attempts, by hash, where there are any.
        known: hashes of attempts that the node knows, pooled or mined.
        hashes: the canonical block hash at heights that were asked for; None where there is no such block.
        anchor_hash: the hash at the sender's anchor.
        has_contract: whether there is one at the contract's address.
        unanswered: hashes of attempts of which the node doesn't say what became of them, and what it says instead.
        least_tip_wei: the least that its pool takes, as far as it said so.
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

    def lost(self, sender: Sender) -> Worry | None:
        """Whether this is another chain than the one that the ledger speaks of."""
        if self.anchor_hash != sender.anchor_hash:
            found = "no such block" if self.anchor_hash is None else f"another block there ({self.anchor_hash})"
            message = (
                f"this isn't the chain that the ledger speaks of: block {sender.anchor_number} was "
                f"{sender.anchor_hash}, the node has {found}; nothing is signed or sent"
            )
            hint = (
                "the node lost its state, or --rpc names another chain: bring the chain back from its data, or point "
                "--rpc at a node of the right one; paying goes on by itself then"
            )
        elif not self.has_contract:
            message = f"there is no contract at {sender.contract} on this chain; nothing is signed or sent"
            hint = "the node lost its state or lags far behind, or --contract is wrong; paying goes on by itself then"
        else:
            return None
        return Worry(WorryCode.CHAIN_LOST, message, hint, at_once=True)


async def look(chain: PayerOnChain, book: Book, *, least_tip_wei: Wei) -> ChainView:
    """See what became of all that a book has under way.

    Args:
        chain: the payer's.
        book: what was sent.
        least_tip_wei: the least that the node's pool takes, as far as it said so.
    """
    balance_of = {"from": chain.payer, "to": chain.contract, "data": "0x" + calldata.balance_call(chain.payer).hex()}
    sent = [attempt.hash for each in book.transactions for attempt in each.attempts]
    pooled = [each.hash for one in book.transactions if one.state is not TxState.FINAL for each in one.attempts]
    calls: list[Call] = [
        ("eth_getBlockByNumber", ["latest", False]),
        ("eth_maxPriorityFeePerGas", []),
        ("eth_getTransactionCount", [chain.payer, "latest"]),
        ("eth_getBalance", [chain.payer, "latest"]),
        ("eth_call", [balance_of, "latest"]),
        ("eth_getBlockByNumber", [hex(book.sender.anchor_number), False]),
        *chain.finality.calls,
    ]
    first = len(calls)
    calls += [("eth_getTransactionReceipt", [each]) for each in sent]
    calls += [("eth_getTransactionByHash", [each]) for each in pooled]
    answers = await chain.rpc.batch(calls)
    latest, tip, nonce, wallet, balance, anchor, *finalized = answers[:first]
    check_answers([latest, nonce, wallet, balance, anchor])
    if isinstance(tip, RpcSaid) and not is_unknown_method(tip):
        raise tip
    found = list(zip([*sent, *pooled], answers[first:], strict=True))
    receipts = {each: _receipt(answer) for each, answer in found[: len(sent)] if isinstance(answer, dict)}
    head = int(latest["number"], 16)
    final = chain.finality.number(head, finalized)
    heights = sorted(
        {each.mined_number for each in book.transactions if each.mined_number is not None}
        | {each.number for each in receipts.values()}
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
        tip_wei=max(least_tip_wei, 0 if isinstance(tip, RpcSaid) else int(tip, 16)),
        nonce=int(nonce, 16),
        final_nonce=0 if isinstance(final_nonce, RpcSaid) else int(final_nonce, 16),
        wallet_wei=int(wallet, 16),
        escrow_wei=escrow.decode_balance(balance),
        receipts=receipts,
        known=frozenset(each for each, answer in found[len(sent) :] if isinstance(answer, dict)),
        hashes={
            height: block["hash"] if isinstance(block, dict) else None
            for height, block in zip(heights, blocks, strict=True)
            if not isinstance(block, RpcSaid)
        },
        anchor_hash=anchor["hash"] if isinstance(anchor, dict) else None,
        has_contract=balance != "0x",
        unanswered={
            each: answer.message for each, answer in found if isinstance(answer, RpcSaid) and each not in receipts
        },
        least_tip_wei=least_tip_wei,
    )


def _receipt(answer: Mapping[str, Any]) -> Receipt:
    return Receipt(
        number=int(answer["blockNumber"], 16), block_hash=answer["blockHash"], ok=int(answer["status"], 16) == 1
    )
