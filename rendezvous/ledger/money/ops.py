"""The operations and value types exchanged between the reconciler and the ledger.

An *intent* is a desired on-chain effect, such as funding a task or paying its reward. A *transaction* reserves one
nonce for a batch of intents. An *attempt* is one signed version of a transaction, and may leave some of them out. All
attempts share the nonce, so at most one is mined, but it can be any of them.

Wei are integers here and decimal text in the database, because they overflow SQL integers.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final

import msgspec

from rendezvous.ledger.models.admin_ops import AllowanceView
from rendezvous.ledger.models.base import Operation, Value
from swarm.model import Address, TaskId, Wei

#: The reason for which a restore stops a sender. Unlike other reasons, it ends with the recovery.
RESTORED: Final = "the ledger was restored from a backup"
#: The name under which gas that no requester caused is charged.
OPERATOR: Final = ""


class IntentKind(StrEnum):
    """The on-chain effect of an intent."""

    #: Fund a task.
    CREATE = "create"
    #: Pay a task's reward to its assignee.
    COMPLETE = "complete"
    #: Refund a task's reward to the requester's escrow balance.
    FAIL = "fail"
    #: Top up the requester's escrow balance to at least ``amount_wei``.
    DEPOSIT = "deposit"
    #: Send ``amount_wei`` from the requester's escrow balance to ``payee``.
    WITHDRAW = "withdraw"
    #: Top up the channel of ``payee`` until its locked and paid amounts total at least ``amount_wei``.
    FUND = "fund"
    #: Start the exit delay on the channel of ``payee``.
    EXIT = "exit"
    #: Finish the exit, which returns the collateral to the requester's escrow balance.
    CLOSE = "close"
    #: Pay ``payee`` up to a cumulative ``amount_wei``, limited by the channel's collateral.
    PAYOUT = "payout"

    @property
    def slot(self) -> str:
        """The scope in which an intent's key is unique.

        Payments and refunds share one, so a funding is settled once.
        """
        return "settle" if self in (IntentKind.COMPLETE, IntentKind.FAIL) else self.value


class IntentState(StrEnum):
    """The lifecycle state of an intent."""

    #: Waiting to be signed. A settlement also waits for its funding to be final.
    QUEUED = "queued"
    #: Included in a signed transaction.
    SIGNED = "signed"
    #: Satisfied in a final block.
    DONE = "done"
    #: Set aside after repeated failures. This raises an alert.
    PARKED = "parked"
    #: Cancelled before it took effect.
    VOID = "void"


class TxState(StrEnum):
    """The lifecycle state of a transaction."""

    #: Stored with its nonce, but possibly not sent yet.
    SIGNED = "signed"
    #: Sent to a node, which may have accepted it.
    SENT = "sent"
    #: Included in a block that is not final yet.
    MINED = "mined"
    #: Succeeded in a final block, which is still watched for reorgs.
    FINAL = "final"
    #: Final, and too deep to need watching.
    BURIED = "buried"
    #: Reverted in a final block. Its intents were released.
    REVERTED = "reverted"
    #: Another program's transaction used the nonce.
    FOREIGN = "foreign"
    #: The foreign transaction is final. Our intents were released.
    ABANDONED = "abandoned"


# ── rows ──────────────────────────────────────────────────────────────────────────────────────────────────────────


class Intent(Value, frozen=True, kw_only=True):
    """One row of ``intents``."""

    n: int
    kind: IntentKind
    key: str
    sender: Address
    amount_wei: Wei
    state: IntentState
    created_at: float
    task: TaskId | None = None
    generation: int | None = None
    #: The assignee's payout address, or the recipient of a withdrawal.
    payee: Address | None = None
    #: The result's CID or, for a payout, the tasks root in hex.
    output: str | None = None
    nonce: int | None = None
    #: The number of batch failures attributed to this intent.
    tries: int = 0
    #: The number of times that unattributed batch failures have halved the size limit of its batch.
    delays: int = 0
    #: The earliest ledger time at which to sign.
    not_before: float | None = None
    note: str | None = None
    #: Loaded only for the audit.
    done_at: float | None = None
    #: The requester who is charged for its gas, if any. Loaded only for the outbox.
    owner: str | None = None
    #: True if no worker's reward depends on it. Loaded only for the outbox.
    can_wait: bool = False
    #: For a channel's funding, its earnings and the reward of its latest task. Loaded only for the outbox.
    owed_wei: Wei = 0
    reward_wei: Wei = 0
    #: True for the funding of a task that was granted, and may still earn it. Loaded only for the outbox.
    is_promised: bool = False

    @property
    def is_for_task(self) -> bool:
        """True if it funds or settles a task. ``task`` is None if the ledger knows only the contract's ID of it."""
        return self.kind in (IntentKind.CREATE, IntentKind.COMPLETE, IntentKind.FAIL)


class Plan(Value, frozen=True, kw_only=True):
    """The contents of an attempt, and the basis of its price."""

    #: The numbers of its intents.
    items: tuple[int, ...]
    gas: int
    #: The highest tip that the node has suggested or required for this attempt or an earlier one.
    market_tip_wei: Wei = 0
    #: True if its gas costs no more than the ether that it moves.
    is_economic: bool = False
    #: The number of items of each requester.
    owners: dict[str, int] = msgspec.field(default_factory=dict)

    def divide(self, cost_wei: Wei) -> dict[str, Wei]:
        """Divide a cost among the requesters of the items. The remainder is the operator's."""
        shares = {owner: cost_wei * count // len(self.items) for owner, count in self.owners.items()}
        return shares | {OPERATOR: cost_wei - sum(shares.values())}


class Attempt(Value, frozen=True, kw_only=True):
    """One signed version of a transaction."""

    number: int
    hash: str
    raw: bytes
    max_fee_wei: Wei
    tip_wei: Wei
    #: None if an older release signed it. See ``Transaction.plan_of``.
    plan: Plan | None = None
    signed_at: float = 0.0

    def fee_at(self, base_fee_wei: Wei) -> Wei:
        """Return the fee per gas that it pays in a block with this base fee."""
        return min(self.max_fee_wei, base_fee_wei + self.tip_wei)


class Transaction(Value, frozen=True, kw_only=True):
    """One row of ``transactions`` with its attempts, first to last, and the intents of all of them.

    The call and its gas are those of the latest attempt.
    """

    nonce: int
    state: TxState
    data: bytes
    value_wei: Wei
    #: The amount taken from the requester's escrow balance.
    draw_wei: Wei
    gas: int
    signed_at: float
    #: The block height when the latest attempt was signed.
    signed_block: int
    sent_at: float | None = None
    mined_number: int | None = None
    mined_hash: str | None = None
    #: The hash of the attempt that was mined.
    mined_tx: str | None = None
    attempts: tuple[Attempt, ...] = ()
    intents: tuple[Intent, ...] = ()

    def plan_of(self, attempt: Attempt) -> Plan:
        """Return an attempt's plan. Older releases stored none, because only the fees changed between attempts."""
        if attempt.plan is not None:
            return attempt.plan
        items = tuple(intent.n for intent in self.intents)
        return Plan(items=items, gas=self.gas, market_tip_wei=self.attempts[0].tip_wei)

    def intents_of(self, attempt: Attempt) -> tuple[Intent, ...]:
        """Return the intents that an attempt carries."""
        items = set(self.plan_of(attempt).items)
        return tuple(intent for intent in self.intents if intent.n in items)


class Sender(Value, frozen=True, kw_only=True):
    """One row of ``senders``: a signing key, its current epoch, and the chain it is bound to.

    The anchor is a block that is assumed to be permanent: initially the final block when the ledger first used the key,
    later the block of the latest buried transaction. If the anchor changes or disappears, the node is on a different
    chain.
    """

    address: Address
    chain_id: int
    contract: Address
    epoch: int
    next_nonce: int
    anchor_number: int
    anchor_hash: str
    #: The audit's starting point: the first anchor, and the requester's escrow balance at that block.
    since_number: int
    since_balance_wei: Wei
    #: The reason signing is stopped. Only the operator can resume it.
    stopped: str | None = None


class GasUse(Value, frozen=True, kw_only=True):
    """The cost of gas over a day."""

    by_owner: dict[str, Wei] = msgspec.field(default_factory=dict)
    #: The part that was spent on transactions whose gas cost more than the ether that they moved.
    uneconomic_wei: Wei = 0
    #: The time of each requester's oldest fee, and of the oldest uneconomic one.
    oldest_at_by_owner: dict[str, float] = msgspec.field(default_factory=dict)
    oldest_uneconomic_at: float | None = None


class Hold(Value, frozen=True, kw_only=True):
    """A reason to keep paid tasks from workers, and its remedy."""

    message: str
    hint: str
    #: Ignored.
    includes_funded: bool = False


class Limit(Value, frozen=True, kw_only=True):
    """An amount of ether or gas that paid tasks may use. See ``rendezvous.ledger.money.headroom``."""

    total_wei: Wei
    reserved_wei: Wei = 0
    hold: Hold

    @property
    def left_wei(self) -> Wei:
        return self.total_wei - self.reserved_wei


class TaskCosts(Value, frozen=True, kw_only=True):
    """The fees of transactions that carry a single task, at the last known price, rounded up to gwei."""

    funding_wei: Wei
    settlement_wei: Wei
    top_up_wei: Wei
    #: The most that a node estimates for one of them. The sender may treat a smaller reward as uneconomic.
    estimate_wei: Wei
    #: The amount by which a transaction's gas limit exceeds its cost. It must be available, but is not spent.
    margin_wei: Wei


class Backlog(Value, frozen=True, kw_only=True):
    """A sender's outstanding work: tracked transactions in nonce order, and signable intents from oldest to newest."""

    sender: Sender
    transactions: tuple[Transaction, ...]
    queued: tuple[Intent, ...]
    parked: int = 0
    #: The transactions that have reverted since the oldest open intent with ``delays`` was created.
    reverts: int = 0
    #: The fees of the transactions that became final in the last day.
    gas_use: GasUse = GasUse()
    allowances: dict[str, AllowanceView] = msgspec.field(default_factory=dict)
    #: The limits that tasks or intents wait for, by name. Set by ``Outbox.update_limits``.
    holds: dict[str, Hold] = msgspec.field(default_factory=dict)


# ── operations ────────────────────────────────────────────────────────────────────────────────────────────────────


class SenderHeld(Value, frozen=True, kw_only=True):
    """The result returned when another process holds the signing key."""

    holder: str | None
    for_s: float


class ClaimSender(Operation[Sender | SenderHeld], frozen=True, kw_only=True):
    """Claim a signing key. Returns the ``Sender`` with a new epoch, or ``SenderHeld``.

    The nonce, anchor and balance are used only on the first claim. Another holder's claim is respected until it
    expires.
    """

    address: Address
    holder: str
    chain_id: int
    contract: Address
    nonce: int
    anchor_number: int
    anchor_hash: str
    balance_wei: Wei
    #: Ignore an unexpired claim, because its holder is known to be down or to have lost the leader role.
    takes_over: bool = False
    #: The key's transactions may have paid for the ledger's tasks, if that is a copy from before its first claim. That
    #: claim adopts the chain's nonce, so no later check would notice. It therefore starts a recovery.
    may_have_paid: bool = False


class Item(Value, frozen=True, kw_only=True):
    """A reference to an intent in a batch. The batch is rejected if the intent's kind has changed."""

    n: int
    kind: IntentKind


class Signed(Value, frozen=True, kw_only=True):
    """A batch was signed with the next nonce. This must be committed before the transaction is sent."""

    nonce: int
    data: bytes
    value_wei: Wei
    draw_wei: Wei
    gas: int
    block: int
    attempt: Attempt
    items: tuple[Item, ...]
    #: The amount to take from each limit, for the items that no worker is waiting for.
    reserves_wei: dict[str, Wei] = msgspec.field(default_factory=dict)


class Replaced(Value, frozen=True, kw_only=True):
    """Another attempt was signed for the same nonce. Without ``data``, only its fees differ from the previous one."""

    nonce: int
    block: int
    attempt: Attempt
    data: bytes | None = None
    value_wei: Wei = 0
    draw_wei: Wei = 0
    gas: int = 0


class Filled(Value, frozen=True, kw_only=True):
    """A no-op was signed to fill a nonce gap left by a reorg, which would block later transactions."""

    nonce: int
    gas: int
    block: int
    attempt: Attempt


class Sent(Value, frozen=True, kw_only=True):
    """An attempt was sent, and the node may have accepted it."""

    nonce: int


class Mined(Value, frozen=True, kw_only=True):
    """A receipt was found."""

    nonce: int
    hash: str
    number: int
    block_hash: str
    #: The gas fee that was paid, if the receipt states it.
    fee_wei: Wei | None = None


class Reorged(Value, frozen=True, kw_only=True):
    """The transaction's block is no longer canonical. The task marks that depend on it are cleared."""

    nonce: int


class NextStep(StrEnum):
    """The next step for an intent whose transaction had no effect or could not be signed."""

    #: Already satisfied.
    DONE = "done"
    #: Retry in another batch.
    AGAIN = "again"
    #: Identified as the cause of the failure: retry later, and park on the third occurrence.
    NAMED = "named"
    #: The cause of the failure is unknown: retry later in a smaller batch.
    DELAYED = "delayed"


class ItemOutcome(Value, frozen=True, kw_only=True):
    """The outcome for one intent."""

    n: int
    verdict: NextStep
    note: str | None = None
    retry_after_s: float = 0.0
    #: The amount to add to the ``delays`` of an intent that is ``DELAYED``.
    halvings: int = 0


class Finalized(Value, frozen=True, kw_only=True):
    """The transaction is final, and the intents that its mined attempt left out are queued again.

    If ``ok``, the others are done. Otherwise ``outcomes`` covers each of them.
    """

    nonce: int
    ok: bool
    outcomes: tuple[ItemOutcome, ...] = ()


class Deferred(Value, frozen=True, kw_only=True):
    """Intents were left unsigned because they are already satisfied or failed a dry run."""

    outcomes: tuple[ItemOutcome, ...]


class Foreign(Value, frozen=True, kw_only=True):
    """Another program used the nonce, which stops the sender. ``outcomes`` is set once this is final."""

    nonce: int
    reason: str
    outcomes: tuple[ItemOutcome, ...] | None = None


class Stopped(Value, frozen=True, kw_only=True):
    """Signing is stopped until the operator resumes it."""

    reason: str


class Buried(Value, frozen=True, kw_only=True):
    """A final transaction is deep enough to stop watching. Its block becomes the new anchor."""

    nonce: int
    number: int
    block_hash: str


class Held(Value, frozen=True, kw_only=True):
    """The reasons for which paid tasks wait have changed to these. This is only logged."""

    holds: dict[str, Hold]


class LimitsSet(Value, frozen=True, kw_only=True):
    """The costs of tasks are now these, and so are the totals of these limits."""

    costs: TaskCosts
    limits: dict[str, Limit]


_TransactionEntry = Signed | Replaced | Filled | Sent | Mined | Reorged | Finalized | Foreign | Buried
Entry = _TransactionEntry | Deferred | Stopped | Held | LimitsSet


class WriteJournal(Operation[tuple[bool, ...] | SenderHeld], frozen=True, kw_only=True):
    """Write journal entries and renew the sender's claim. Returns one bool per entry, or ``SenderHeld``.

    False means that the entry was skipped because the current state was not the expected one.
    """

    address: Address
    epoch: int
    entries: tuple[Entry, ...] = ()


class RequireLimits(Operation[None], frozen=True, kw_only=True):
    """Grant no paid task until a sender has set the spending limits, if none has yet."""


class HoldUnfunded(Operation[None], frozen=True, kw_only=True):
    """Keep the paid tasks that are not funded from workers, because the root cannot pay. None releases them."""

    hold: Hold | None
    #: Change nothing while a root has a claim on this sender, and so decides by itself.
    unless_claimed: Address | None = None


class ResumeSender(Operation[bool], frozen=True, kw_only=True):
    """Resume a stopped sender from ``next_nonce``. Returns True if it was stopped."""

    address: Address
    next_nonce: int


class RetryParked(Operation[int], frozen=True, kw_only=True):
    """Requeue parked intents. Returns their count."""

    address: Address


class AddIntent(Operation[bool], frozen=True, kw_only=True):
    """Queue an intent that has no task. Returns False if the key already exists."""

    kind: IntentKind
    #: An idempotency key chosen by the caller.
    key: str
    sender: Address
    #: The target balance of a deposit, or the amount of a withdrawal.
    amount_wei: Wei
    payee: Address | None = None
    output: str | None = None


class ChannelSeen(Value, frozen=True, kw_only=True):
    """A channel's on-chain state."""

    payee: Address
    locked_wei: Wei
    settled_wei: Wei
    #: The Unix time from which the collateral can be reclaimed, or None if no exit has started.
    exit_at: int | None = None


class SeeChannels(Operation[int], frozen=True, kw_only=True):
    """Record channel states from a final block. Returns the number applied."""

    payer: Address
    number: int
    seen: tuple[ChannelSeen, ...]


class AdoptVoucher(Operation[bool], frozen=True, kw_only=True):
    """Honour a voucher that exceeds the ledger's records, as happens after restoring an older backup.

    The API server has already verified our signature. Returns False if the ledger already owes at least this amount.
    """

    payer: Address
    payee: Address
    cumulative_wei: Wei
    tasks_root: bytes


class SaveAudit(Operation[None], frozen=True, kw_only=True):
    """Save the block up to which an audit found no difference, with its running totals as JSON."""

    sender: Address
    number: int
    hash: str
    totals: str
