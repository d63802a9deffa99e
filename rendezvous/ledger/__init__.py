"""The ledger: the authoritative record of every task, with one group-committing writer and concurrent readers."""
