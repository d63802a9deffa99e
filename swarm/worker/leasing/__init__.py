"""Claiming, renewing and reporting tasks.

It imports none of the worker's other stages.
"""
