"""Operator alerts: detection, the list of active alerts, and webhook delivery."""

from rendezvous.alerts.board import Alert, Alerts

__all__ = ["Alert", "Alerts"]
