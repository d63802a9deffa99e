"""The checks that ``swarm doctor`` runs.

It imports no other part of ``swarm.cli``.
"""
