"""The ledger's operations and queries for function calls."""
