"""The crawler: job definitions, the executors that fetch and parse pages, and the outputs for their rows.

It may import the core, except ``swarm.peer`` and ``swarm.queue``. Its ``worker`` package extends the worker.
The root's part is in ``rendezvous.apps.crawler``.
"""
