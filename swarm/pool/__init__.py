"""``swarm.Pool``, the requester's side of calls to local, installed and sent functions.

The worker's side is ``swarm.functions``. The drop-ins of ``swarm.dropin`` are built on this package.
"""
