"""The ``swarm-worker`` program, with its ``wallet``, ``redeem`` and ``release`` commands.

It imports no other part of ``swarm.cli``.
"""
