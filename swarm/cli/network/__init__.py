"""The commands about the whole swarm: ``hosts``, ``login``, ``logout``, ``status``, ``workers`` and ``doctor``.

It imports no other command package.
"""
