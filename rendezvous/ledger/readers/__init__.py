"""Read-only ledger queries, by subject."""
