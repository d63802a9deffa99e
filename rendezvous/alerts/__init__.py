"""Operator alerts: detection, the list of active alerts, and webhook delivery.

It may import the ledger.
"""
