"""Listening addresses, certificates, proxies, backoff and network error messages.

It may import ``urls``.
"""
