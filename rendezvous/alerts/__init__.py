"""Operator alerts: detection, the list of active alerts, and webhook delivery.

It may import the ledger and ``money``, but no crawler code.
"""
