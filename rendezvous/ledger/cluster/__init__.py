"""Coordination of several roots that share one ledger."""
