"""Listening addresses, certificates and network error messages."""
