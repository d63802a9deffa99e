"""Durable storage and upload of results."""
