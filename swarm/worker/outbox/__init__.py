"""Durable storage and upload of results.

A result passes through ``intake``, ``upload`` and ``block_sender``. ``pending`` holds it until the root has responded.
"""
