"""Durable storage and upload of results.

A result passes through ``intake``, ``upload`` and ``ipfs_upload``. ``pending`` holds it until the root has responded.
"""
