"""Listening addresses, certificates, proxies, backoff and network error messages."""
