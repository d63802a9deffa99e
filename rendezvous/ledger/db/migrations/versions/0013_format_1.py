"""Format 1, the oldest schema that can be migrated. New ledgers are created from ``rendezvous.ledger.db.tables``."""

revision = "0013"
down_revision = None
