"""The checks that ``swarm doctor`` runs.

It may import any part of ``swarm`` except ``cli``.
"""
