"""Earnings, vouchers and payment channels.

It may import ``swarm.eth``, but no other part of the worker.
"""
