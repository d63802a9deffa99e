"""Every table and column is exported, or has a reason not to be.

After adding one that belongs to a job, add it to ``rendezvous.ledger.transfer.format`` as a field or an ``Omission``.
"""

from __future__ import annotations

from rendezvous.ledger.db.tables import metadata
from rendezvous.ledger.models.rows import _Body
from rendezvous.ledger.transfer.format import Progress, Row, State
from swarm.wire import NewTask

#: The columns that are not fields of a ``Row`` or of ``Progress``: exported in another form, and set by the import.
OTHER_COLUMNS = {
    "jobs": ("id owner", "n turn_s"),
    "tasks": (
        "id priority reward_wei max_attempts max_run_s expires_at status wake_at funding_generation",
        "seq lane rank events last_event worker boot fence via lease_until granted_at lost passed_until",
    ),
    "task_bodies": ("body dedupe dedupe_ttl_s report", "seq"),
    "archive": ("id status record", "seq"),
    "budgets": ("owner budget_wei spent_wei extra_wei", ""),
    "repaired_results": ("original result", ""),
    "manifests": ("cid body record_cid record", ""),
    "pauses": ("", "scope name resumed_to"),
    "crawl_names": ("seq", ""),
    "input_blocks": ("", "added_at size_bytes"),
}
OTHER_TABLES = {
    "rebuilt by the import": "dedupes job_bundles job_counts status_counts demands lanes hosts unaffordable",
    "named as omissions": """
        job_requests job_cookies schedules schedule_parts schedule_runs deliveries recovered_payments
    """,
    "history": "events acts job_samples durations version_counts core_usage deleted_jobs idempotency",
    "payments, which the exporting root settles": """
        intents transactions attempts senders audits channels vouchers charges gas_charges held_payments receipts
        spending_limits recovered_channels
    """,
    "workers and their unfinished attempts": """
        workers holdings records refutations first_results comparisons contexts egress statements reservations
        credits hidden_names
    """,
    "rights, which each operator grants": """
        requesters storage_limits code_senders allowances approvals api_keys revocations invites invited
        trusted_invites challenges
    """,
    "the root itself": """
        alembic_version counters last_writer founding roots robots recovery segments pack_bucket packs pack_blocks
    """,
}


def test_export_accounts_for_every_table_and_column() -> None:
    fields = {row_type.get_table(): row_type.__struct_fields__ for row_type in Row.__subclasses__()}
    fields["tasks"] = Progress.__struct_fields__
    exported = {*fields, *OTHER_COLUMNS}

    assert set(metadata.tables) == {*exported, *" ".join(OTHER_TABLES.values()).split()}
    for table in exported:
        known = {"job", *fields.get(table, ()), *" ".join(OTHER_COLUMNS.get(table, ())).split()}
        assert set(metadata.tables[table].columns.keys()) <= known, table
    assert set(_Body.__struct_fields__) <= {*NewTask.__struct_fields__, *State.__struct_fields__}
