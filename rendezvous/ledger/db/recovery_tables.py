"""Tables for the recovery that follows a restore or a rollback. See ``rendezvous.ledger.recovery``."""

from __future__ import annotations

from sqlalchemy import Column, Double, Index, Integer, String, Table

from rendezvous.ledger.db.schema import Number, metadata, partial

#: One row, for the latest recovery.
recovery = Table(
    "recovery",
    metadata,
    Column("n", Number, primary_key=True, autoincrement=False),
    #: The time of the backup's last activity, the start of the recovery, and the first worker's return.
    Column("backup_at", Double, nullable=False),
    Column("begun_at", Double, nullable=False),
    Column("returned_at", Double),
    #: Leases with fences between these two may have ended after the backup.
    Column("after_fence", Number, nullable=False),
    Column("before_fence", Number, nullable=False),
    #: The last block whose events were imported, and 1 if no transaction after it is unknown.
    Column("read_to", Number),
    Column("is_read", Integer, nullable=False),
    #: The amount charged beyond budgets and allowances since the operator last resumed.
    Column("excess_wei", String, nullable=False),
    #: The unexplained payments that the operator has accepted by resuming.
    Column("approved_wei", String, nullable=False),
    #: A ``recovery.Cause``, or null for a restore by an earlier release.
    Column("cause", String),
    #: The most that each payee's lost vouchers can be worth, as a JSON object. Null until the chain has been read.
    Column("collateral", String),
)

#: The finished segments of the ledger's history. See ``rendezvous.ledger.timeline``.
segments = Table(
    "segments",
    metadata,
    Column("n", Number, primary_key=True, autoincrement=False),
    Column("token", Number, nullable=False),
    Column("last_position", Number, nullable=False),
    #: The time of the ledger's last event when the segment ended.
    Column("active_at", Double, nullable=False),
)

#: The workers that were active at the time of the backup, or have sent a statement since the restore.
statements = Table(
    "statements",
    metadata,
    Column("worker", Number, primary_key=True, autoincrement=False),
    #: The time of its statement's first page, and 1 once the last page has arrived.
    Column("at", Double),
    Column("is_complete", Integer, nullable=False),
)

#: Tasks for which a worker has kept a result. The task may not exist yet.
reservations = Table(
    "reservations",
    metadata,
    Column("task", String, primary_key=True),
    Column("worker", Number, primary_key=True, autoincrement=False),
    Column("fence", Number, nullable=False),
    Index("reservations_of_worker", "worker"),
    sqlite_with_rowid=False,
)

#: Rewards that were earned after the backup. The fields are those of ``money.recovery.rows.Payment``.
recovered_payments = Table(
    "recovered_payments",
    metadata,
    Column("task", String, primary_key=True),
    Column("result", String, primary_key=True),
    Column("generation", Integer, nullable=False),
    Column("job", String, nullable=False),
    Column("owner", String, nullable=False),
    Column("payee", String, nullable=False),
    Column("reward_wei", String, nullable=False),
    Column("on_channels", Integer, nullable=False),
    Column("is_held", Integer, nullable=False),
    Column("fence", Number, nullable=False),
    Column("confirms", String, nullable=False),
    Column("worker", Number, nullable=False),
    Column("state", String, nullable=False),
    Column("voucher", Number),
    Column("delivery", String),
    #: The order and time of arrival.
    Column("n", Number, nullable=False),
    Column("at", Double, nullable=False),
    Index("recovered_payments_by_state", "state", "n"),
    Index("recovered_payments_by_voucher", "payee", "voucher"),
)
partial("recovered_payments_due", recovered_payments.c.job, where="delivery = 'due'")

#: Channels that changed after a backup.
recovered_channels = Table(
    "recovered_channels",
    metadata,
    Column("payee", String, primary_key=True),
    #: The part of its adopted vouchers that no recovered payment accounts for, and the number of the last of them.
    Column("unexplained_wei", String, nullable=False),
    Column("voucher", Number),
    #: Collateral that was reclaimed after the backup. Vouchers may have been signed against it.
    Column("returned_wei", String, nullable=False),
)
