"""Backup and restore of a root, failover to the restored copy, and the recovery phase that follows.

It may import ``api``, ``peer`` and the lower layers.
"""
