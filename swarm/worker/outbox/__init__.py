"""Durable storage and upload of results.

It may import ``swarm.ipfs``, but neither the worker's other stages nor crawler code.
"""
