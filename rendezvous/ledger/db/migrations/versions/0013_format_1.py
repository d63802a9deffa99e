"""Format 1: the oldest tables that are brought up to date. New ledgers are made by ``rendezvous.ledger.db.tables``."""

revision = "0013"
down_revision = None
