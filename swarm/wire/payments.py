"""Chain settings, requester accounts and signed receipts."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from swarm.wire.base import (
    MAX_INT,
    AddressText,
    CidText,
    Count,
    Fence,
    NameText,
    Response,
    SignatureText,
    TaskIdText,
    WeiText,
)

#: The placeholder signature of a value that has not been signed yet.
UNSIGNED: Final = "0x" + "00" * 65


class EthereumSettings(Response, frozen=True):
    """The chain, contract and payer of a paid swarm."""

    network: str
    chain_id: int
    contract: str
    #: The address that funds tasks and signs vouchers. The contract calls it the requester.
    payer: str | None = None
    #: A JSON-RPC URL that workers may use to read the chain.
    rpc: str | None = None


class AccountView(Response, frozen=True):
    """The caller's reward allowance and the current gas price. ``ethereum`` is absent in an unpaid swarm."""

    owner: str
    role: str
    ethereum: EthereumSettings | None = None
    #: The requester's allowance, and the amount spent or committed. Operators have no limit.
    allowance_wei: WeiText | None = None
    spent_wei: WeiText | None = None
    #: The base fee of the latest block, or None if the chain is unreachable.
    base_fee_wei: WeiText | None = None
    #: The priority fee per gas that the root offers.
    tip_wei: WeiText | None = None
    #: A rollup's fee for posting a transaction to Ethereum, and its further fee per byte of calldata.
    l1_fee_wei: WeiText | None = None
    l1_byte_fee_wei: WeiText | None = None
    #: The number of workers online in a paid swarm, which determines the gas for payment channels.
    workers: int | None = None
    #: The ether in the root's wallet and its free balance in the contract, when the root last read them.
    funds_wei: WeiText | None = None
    #: The gas that the node estimates for funding a task, relative to the Prague EVM version.
    storage_scale: float | None = None
    #: The size of the caller's inputs and results, and the limit on it. Both are absent if there is no limit.
    stored_bytes: int | None = None
    storage_limit_bytes: int | None = None
    #: The root stores results in a Kubo node that shares them with any IPFS peer.
    are_results_public: bool = False


class JobCost(Response, frozen=True, kw_only=True):
    """The rewards that a job's accepted results have earned, whether or not they are paid yet. Gas is not included."""

    cost_wei: WeiText
    #: The number of rewards. With spot checks, a task can have several.
    rewards: int
    budget_wei: WeiText | None = None
    #: The amount set aside for unfinished tasks and pending refunds. Known if a budget or an allowance applies.
    reserved_wei: WeiText | None = None
    #: The part of the budget that is neither spent nor reserved.
    left_wei: WeiText | None = None
    #: The number of rewards that have reached each step in a final block. ``on_chain`` includes the other two.
    on_chain: int | None = None
    paid: int | None = None
    refunded: int | None = None


class EarningsView(Response, frozen=True, kw_only=True):
    """The rewards of a payout address, in both settlement modes. Workers that share an address share these totals."""

    #: The amount received in final blocks.
    paid_wei: WeiText
    #: Payments that are not final, and vouchers that are not redeemed.
    pending_wei: WeiText
    rewards: int


class PaymentStep(Response, frozen=True, kw_only=True):
    """A step in the payment of a reward: `on_chain`, followed by `paid` or `refunded`."""

    step: str
    amount_wei: WeiText
    #: False while the step is pending.
    is_final: bool
    #: The Unix time at which it became final, if that is known.
    at: float | None = None
    payee: str | None = None
    #: The voucher's number in the payee's channel, if the job is settled that way.
    voucher: int | None = None
    #: The hash of the mined transaction. The root does not know those in which payees redeem vouchers themselves.
    transaction: str | None = None


class Completion(Response, frozen=True, kw_only=True):
    """A worker's statement, signed with its Ethereum key, that it produced a result for a task under a lease."""

    #: The swarm's ``network_id``.
    network: NameText
    task: TaskIdText
    generation: Annotated[int, Meta(ge=1, le=MAX_INT)]
    result: CidText
    fence: Fence
    worker: AddressText
    payout: AddressText
    signature: SignatureText = UNSIGNED


class PaidBy(Response, frozen=True, kw_only=True):
    """The chain and contract that pay the reward."""

    chain_id: Annotated[int, Meta(ge=1, le=MAX_INT)]
    contract: AddressText


class Acceptance(Response, frozen=True, kw_only=True):
    """A root's signed statement that it accepted a completion for a given reward.

    A paid swarm signs with the payer's key, whose address is public on the chain. An unpaid swarm signs with the swarm
    key, which its join links identify.
    """

    reward_wei: WeiText
    #: Unix seconds.
    accepted_at: Count
    #: An Ethereum address or a peer ID.
    signer: Annotated[str, Meta(min_length=40, max_length=64)]
    #: In hex: 65 bytes for an Ethereum key, 64 for an Ed25519 key.
    signature: Annotated[str, Meta(pattern=r"^0x([0-9a-f]{130}|[0-9a-f]{128})$(?!\n)")] = UNSIGNED
    ethereum: PaidBy | None = None


class Receipt(Response, frozen=True, kw_only=True):
    """Proof that a task was completed and accepted. Both parties sign it, and anyone can verify it offline."""

    #: The format version, currently 1.
    v: Annotated[int, Meta(ge=1, le=1_000)]
    completion: Completion
    acceptance: Acceptance
