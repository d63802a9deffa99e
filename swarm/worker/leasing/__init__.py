"""Claiming, renewing and reporting tasks."""
