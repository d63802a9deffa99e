"""Payment tables: chain intents and transactions, voucher channels, and spending limits."""

from __future__ import annotations

from sqlalchemy import (
    Column,
    Double,
    Index,
    Integer,
    LargeBinary,
    String,
    Table,
    Text,
)

from rendezvous.ledger.db.schema import Number, metadata, partial

# ── chain state (see ``rendezvous.ledger.money.ops``); rows are never deleted ─────────────────────────────────────────

intents = Table(
    "intents",
    metadata,
    Column("n", Number, primary_key=True),
    Column("slot", String, nullable=False),
    Column("key", String, nullable=False),
    Column("kind", String, nullable=False),
    Column("sender", String, nullable=False),
    Column("task", String),
    Column("generation", Integer),
    Column("amount_wei", String, nullable=False),
    Column("payee", String),
    Column("output", String),
    Column("state", String, nullable=False),
    Column("nonce", Number),
    Column("tries", Integer, nullable=False),
    Column("delays", Integer, nullable=False),
    Column("not_before", Double),
    Column("note", Text),
    Column("created_at", Double, nullable=False),
    Column("done_at", Double),
    Index("intents_by_key", "slot", "key", unique=True),
)
partial("intents_queued", intents.c.sender, intents.c.n, where="state = 'queued'")
partial("intents_parked", intents.c.sender, where="state = 'parked'")
partial("intents_without_task", intents.c.kind, intents.c.output, where="task IS NULL")
partial("intents_of_transaction", intents.c.sender, intents.c.nonce, where="nonce IS NOT NULL")

transactions = Table(
    "transactions",
    metadata,
    Column("sender", String, primary_key=True),
    Column("nonce", Number, primary_key=True, autoincrement=False),
    Column("epoch", Number, nullable=False),
    Column("state", String, nullable=False),
    Column("data", LargeBinary, nullable=False),
    Column("value_wei", String, nullable=False),
    Column("draw_wei", String, nullable=False),
    Column("gas", Number, nullable=False),
    Column("signed_at", Double, nullable=False),
    Column("signed_block", Number, nullable=False),
    Column("sent_at", Double),
    Column("mined_number", Number),
    Column("mined_hash", String),
    Column("mined_tx", String),
    Column("final_at", Double),
    #: The gas fee of the mined attempt. NULL if it is not mined, or was recorded by an older release.
    Column("fee_wei", String),
)
partial(
    "transactions_watched",
    transactions.c.sender,
    transactions.c.nonce,
    where="state IN ('signed', 'sent', 'mined', 'foreign', 'final')",
)

attempts = Table(
    "attempts",
    metadata,
    Column("sender", String, primary_key=True),
    Column("nonce", Number, primary_key=True, autoincrement=False),
    Column("number", Integer, primary_key=True, autoincrement=False),
    Column("hash", String, nullable=False, unique=True),
    Column("raw", LargeBinary, nullable=False),
    Column("max_fee_wei", String, nullable=False),
    Column("tip_wei", String, nullable=False),
    Column("at", Double, nullable=False),
    #: JSON: a ``money.ops.Plan``. NULL if an older release signed it, with all of its transaction's intents.
    Column("plan", Text),
)

senders = Table(
    "senders",
    metadata,
    Column("address", String, primary_key=True),
    Column("chain_id", Number, nullable=False),
    Column("contract", String, nullable=False),
    Column("epoch", Number, nullable=False),
    Column("holder", String),
    Column("held_until", Double, nullable=False),
    Column("next_nonce", Number, nullable=False),
    Column("anchor_number", Number, nullable=False),
    Column("anchor_hash", String, nullable=False),
    Column("since_number", Number, nullable=False),
    Column("since_balance_wei", String, nullable=False),
    Column("stopped", Text),
    Column("stopped_at", Double),
)

#: The last block up to which the audit found no difference.
audits = Table(
    "audits",
    metadata,
    Column("sender", String, primary_key=True),
    Column("number", Number, nullable=False),
    Column("hash", String, nullable=False),
    #: JSON: the audit's running totals at that block.
    Column("totals", Text, nullable=False),
)

# ── payment channels: each payee's earnings and locked funds; rows are never deleted ───────────────────────────────

channels = Table(
    "channels",
    metadata,
    Column("payer", String, primary_key=True),
    Column("payee", String, primary_key=True),
    #: The number of accepted tasks, their total reward, and the hash chain over them.
    Column("accepted", Number, nullable=False),
    Column("owed_wei", String, nullable=False),
    Column("tasks_root", LargeBinary, nullable=False),
    #: The total that should be deposited, and the number of deposits requested.
    Column("target_wei", String, nullable=False),
    Column("fundings", Number, nullable=False),
    #: On-chain amounts as of a final block. The settled amount never decreases.
    Column("locked_wei", String, nullable=False),
    Column("settled_wei", String, nullable=False),
    Column("exit_at", Number),
    #: The last voucher covered by locked funds, and the last one paid.
    Column("covered", Number, nullable=False),
    Column("paid", Number, nullable=False),
    Column("seen_number", Number),
    sqlite_with_rowid=False,
)

#: A channel's accepted tasks, in order. Row n describes the voucher for the first n tasks.
vouchers = Table(
    "vouchers",
    metadata,
    Column("task", String, primary_key=True),
    Column("generation", Integer, primary_key=True, autoincrement=False),
    Column("payer", String, nullable=False),
    Column("payee", String, nullable=False),
    Column("n", Number, nullable=False),
    Column("result", String, nullable=False),
    Column("reward_wei", String, nullable=False),
    #: Zero-padded, so that text order matches numeric order.
    Column("cumulative_wei", String, nullable=False),
    Column("tasks_root", LargeBinary, nullable=False),
    Column("at", Double, nullable=False),
    Index("vouchers_of_channel", "payer", "payee", "n", unique=True),
    Index("vouchers_by_amount", "payer", "payee", "cumulative_wei", unique=True),
    sqlite_with_rowid=False,
)

# ── spending limits ───────────────────────────────────────────────────────────────────────────────────────────────

#: Each requester's allowance, and the amount spent or committed.
allowances = Table(
    "allowances",
    metadata,
    Column("owner", String, primary_key=True),
    Column("granted_wei", String, nullable=False),
    Column("spent_wei", String, nullable=False),
    #: The daily gas that the operator has granted regardless of the allowance, or NULL for the default.
    Column("gas_wei", String),
    sqlite_with_rowid=False,
)

#: Each paid job's cap, and the owner whose allowance is charged (NULL for an operator's job).
budgets = Table(
    "budgets",
    metadata,
    Column("job", Number, primary_key=True, autoincrement=False),
    Column("owner", String),
    Column("budget_wei", String),
    Column("spent_wei", String, nullable=False),
    #: The amount beyond the budget that the operator has approved for fetching paid pages again after a restore.
    Column("extra_wei", String),
)

#: The charge for each funding of a task, and when it was refunded. Rows are never deleted.
charges = Table(
    "charges",
    metadata,
    Column("task", String, primary_key=True),
    Column("generation", Integer, primary_key=True, autoincrement=False),
    Column("job", Number, nullable=False),
    Column("amount_wei", String, nullable=False),
    Column("at", Double, nullable=False),
    Column("returned_at", Double),
    sqlite_with_rowid=False,
)

#: Each requester's share of the fees of the last day's transactions. The empty name stands for the operator.
gas_charges = Table(
    "gas_charges",
    metadata,
    Column("sender", String, primary_key=True),
    Column("nonce", Number, primary_key=True, autoincrement=False),
    Column("owner", String, primary_key=True),
    Column("cost_gwei", Number, nullable=False),
    Column("is_economic", Integer, nullable=False),
    Column("at", Double, nullable=False),
)

#: The ether and gas that paid tasks may still use. See ``rendezvous.ledger.money.headroom``.
spending_limits = Table(
    "spending_limits",
    metadata,
    Column("name", String, primary_key=True),
    Column("total_wei", String, nullable=False),
    Column("reserved_wei", String, nullable=False),
    #: The explanation for the tasks that wait for this limit.
    Column("message", Text, nullable=False),
    Column("hint", Text, nullable=False),
)
#: The rewards of the tasks that were set aside because they exceeded a spending limit.
unaffordable = Table(
    "unaffordable",
    metadata,
    Column("job", Number, primary_key=True, autoincrement=False),
    #: A ``money.headroom.Cost``.
    Column("cost", String, primary_key=True),
    Column("reward_wei", String, primary_key=True),
)
# ── verification fetches ──────────────────────────────────────────────────────────────────────────────────────────

#: The funding of each result that awaits confirmation. It is settled, and its row deleted, when the task finishes.
held_payments = Table(
    "held_payments",
    metadata,
    Column("task", String, primary_key=True),
    Column("fence", Number, primary_key=True, autoincrement=False),
    Column("generation", Integer, nullable=False),
    Column("worker", Number, nullable=False),
    Column("payee", String, nullable=False),
    #: The result's CID, or NULL if the reward is forfeited.
    Column("result", String),
    sqlite_with_rowid=False,
)

#: The last week's compared fetches, which decide whether an outvoted worker is paid or banned.
comparisons = Table(
    "comparisons",
    metadata,
    Column("fence", Number, primary_key=True, autoincrement=False),
    Column("job", Number, nullable=False),
    Column("host", Number, nullable=False),
    Column("worker", Number, nullable=False),
    Column("is_first", Integer, nullable=False),
    Column("is_misread", Integer, nullable=False),
    Column("at", Double, nullable=False),
    #: A ``policy.outvotes.Agreement``, or NULL if the comparison is open or proves nothing.
    Column("verdict", String),
    Column("decided_at", Double),
    Index("comparisons_of_worker", "worker", "fence"),
    Index("comparisons_by_age", "at"),
)
