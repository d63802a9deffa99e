"""The crawler: job definitions, the executors that fetch and parse pages, and the outputs for their rows.

It may import ``client``, ``executors``, ``web`` and the lower layers, but never ``peer``, ``queue`` or
``worker``. The root's part is in ``rendezvous.apps.crawler``.
"""
