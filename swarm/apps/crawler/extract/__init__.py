"""Parsing of pages into fields and links, without I/O.

Within the crawler, it imports only ``links``.
"""
